//! Checks peer URLs before they are sent, because some etcd members panic when they get a URL that they cannot parse.
//! The rules and error messages are Go's.

use ferrite_net::url::check_peer_url;

/// Checks the peer URLs of a member that is added or changed.
///
/// # Errors
/// Why the first invalid URL is invalid, in the wording of etcd's client.
pub fn check_peer_urls(urls: &[String]) -> Result<(), String> {
    if urls.is_empty() {
        return Err("no valid URLs given".into());
    }
    urls.iter().try_for_each(|url| check_peer_url(url))
}

#[cfg(test)]
mod tests {
    use super::check_peer_urls;

    #[test]
    fn invalid_peer_urls_get_gos_error_messages() {
        for (url, wanted) in [
            (
                "127.0.0.1:38390",
                "parse \"127.0.0.1:38390\": first path segment in URL cannot contain colon",
            ),
            ("foo", "URL scheme must be http, https, unix, or unixs: foo"),
            ("", "URL scheme must be http, https, unix, or unixs: "),
            (
                "localhost:1",
                "URL scheme must be http, https, unix, or unixs: localhost:1",
            ),
            (":1", "parse \":1\": missing protocol scheme"),
            (
                "http://a",
                "URL address does not have the form \"host:port\": http://a",
            ),
            (
                "http://::1:2380",
                "URL address does not have the form \"host:port\": http://::1:2380",
            ),
            (
                "http://a:x#b",
                "parse \"http://a:x\": invalid port \":x\" after host",
            ),
            (
                "http://[::1:2",
                "parse \"http://[::1:2\": missing ']' in host",
            ),
            (
                "http://a b:1",
                "parse \"http://a b:1\": invalid character \" \" in host name",
            ),
            (
                "http://a:1/%zz1",
                "parse \"http://a:1/%zz1\": invalid URL escape \"%zz\"",
            ),
            (
                "http://[10.0.0.1]:1",
                "parse \"http://[10.0.0.1]:1\": invalid IP-literal",
            ),
            (
                "http://[fe80::1%eth0]:1",
                "parse \"http://[fe80::1%eth0]:1\": invalid URL escape \"%et\"",
            ),
            (
                "http://a%41:1",
                "parse \"http://a%41:1\": invalid URL escape \"%41\"",
            ),
            (
                "http://u:p w@a:1",
                "parse \"http://u:p w@a:1\": net/url: invalid userinfo",
            ),
            (
                "http://u:p%zz@a:1",
                "parse \"http://u:p%zz@a:1\": invalid URL escape \"%zz\"",
            ),
            (
                "http://a:1#%",
                "parse \"http://a:1#%\": invalid URL escape \"%\"",
            ),
            ("http://a:1/", "URL must not contain a path: http://a:1/"),
            (
                "http://a\tb:1",
                "parse \"http://a\\tb:1\": net/url: invalid control character in URL",
            ),
        ] {
            let error = check_peer_urls(&[url.to_owned()]).expect_err(url);
            assert_eq!(error, wanted);
        }
        assert_eq!(
            check_peer_urls(&[]).expect_err("none"),
            "no valid URLs given"
        );
    }

    #[test]
    fn valid_peer_urls_are_accepted() {
        for url in [
            "http://10.0.0.1:2380",
            " HTTPS://etcd-00:2380 ",
            "https://[::1]:2380",
            "https://[fe80::1%25eth0]:2380",
            "http://u:p%20w@a:2380",
            "http://a:2380?b#c",
            "unix:///run/etcd",
            "unixs:etcd",
        ] {
            check_peer_urls(&[url.to_owned()]).expect(url);
        }
    }
}
