//! The flags of a member that finds its cluster by `--join`.

use ferrite_lifecycle::orders::SIZES;
use ferrite_node::config::{JoinConfig, Seed};
use ferrite_tls::TlsInfo;

use super::urls::{self, Url};
use super::values::Values;

/// The port of a name without one, if this member advertises none.
const PEER_PORT: u16 = 2380;
const NO_ADDRESS: &str = "--join names no address: the flag or ETCD_JOIN is empty. With --config-file, it must be in that file";

/// Whether the member has `--join`.
pub(super) fn is_on(values: &Values) -> bool {
    !values.text("join").is_empty()
}

/// The name of the member. With `--join`, the same flags must give each machine another one.
pub(super) fn name(values: &Values) -> String {
    match is_on(values) && !values.is_set("name") {
        true => rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
        false => values.text("name").to_owned(),
    }
}

/// Refuses an empty `--join`. This comes before the checks of the flags whose defaults it changes.
pub(super) fn check_empty(values: &Values) -> Result<(), String> {
    if is_on(values) {
        return Ok(());
    }
    // An empty variable in a script must not make each machine bootstrap alone.
    let is_meant = ferrite_cli::environment::variables()
        .into_iter()
        .any(|(name, _)| name == "ETCD_JOIN")
        || std::env::args_os().any(|it| {
            it.to_string_lossy()
                .split('=')
                .next()
                .is_some_and(|it| ["-join", "--join"].contains(&it))
        });
    match values.is_set("join") || (is_meant && !values.is_set("initial-cluster")) {
        true => Err(NO_ADDRESS.into()),
        false => Ok(()),
    }
}

/// Reads the flags of a member with these advertised peer URLs.
pub(super) fn read(
    values: &Values,
    own_urls: &[Url],
    tls: &TlsInfo,
    warnings: &mut Vec<String>,
) -> Result<Option<JoinConfig>, String> {
    if !is_on(values) {
        return Ok(None);
    }
    if let Some(flag) = ["discovery-srv", "discovery-token"]
        .into_iter()
        .find(|flag| !values.text(flag).is_empty())
    {
        return Err(format!("--join replaces --{flag}; remove one of them"));
    }
    let size = usize::try_from(values.unsigned("cluster-size"))
        .ok()
        .filter(|size| SIZES.contains(size));
    let size = size.ok_or_else(|| {
        format!(
            "--cluster-size must be {} to {} (set to {})",
            SIZES.start(),
            SIZES.end(),
            values.text("cluster-size")
        )
    })?;
    if values.signed("max-learners") == 0 {
        return Err(
            "--join needs --max-learners of 1 or more, because a newcomer enters as a learner"
                .into(),
        );
    }
    if let Some(url) = own_urls
        .iter()
        .find(|url| matches!(url.host(), Some("0.0.0.0" | "::")))
    {
        return Err(format!(
            "--join needs an address that other members reach, and not {url}; set --initial-advertise-peer-urls"
        ));
    }
    let seeds = seeds(values, own_urls)?;
    if seeds.is_empty() {
        return Err(NO_ADDRESS.into());
    }
    // One plain URL lets any caller in.
    let has_peer_certificates = tls.asks_for_certificates()
        && (values.urls("listen-peer-urls").iter()).all(Url::is_encrypted);
    if !has_peer_certificates {
        warnings.push("--join without peer certificates: a process that reaches the peer port can pose as a member, and read all data. Use https peer URLs with --cluster-secret-file".into());
    }
    let auto_init = values.bool("auto-init");
    if auto_init {
        warnings.push("--auto-init: members whose volumes are late, or which are cut off, form a new and empty cluster. Use it only for tests".into());
    }
    Ok(Some(JoinConfig {
        seeds,
        size,
        auto_init,
        replaces_lost_id: values.bool("auto-rejoin") || !values.is_set("auto-rejoin"),
        has_peer_certificates,
    }))
}

/// The items of `--join`.
pub(super) fn seeds(values: &Values, own_urls: &[Url]) -> Result<Vec<Seed>, String> {
    let items = values.list("join");
    let texts = items
        .iter()
        .flat_map(|item| item.split([',', ' ', '\t', '\r', '\n']))
        .filter(|text| !text.is_empty());
    texts.map(|text| seed(text, own_urls.first())).collect()
}

/// Completes an item of `--join` by the scheme and the port of the member's own URL.
fn seed(text: &str, own: Option<&Url>) -> Result<Seed, String> {
    let scheme = if own.is_some_and(Url::is_encrypted) {
        "https"
    } else {
        "http"
    };
    let port = own
        .and_then(Url::host_port)
        .map_or(PEER_PORT, |(_, port)| port);
    let url = match text.contains("://") || text.starts_with("unix") && text.contains(":/") {
        true => text.trim_end_matches('/').to_owned(),
        false => format!("{scheme}://{text}"),
    };
    // A variable that is not set leaves the colon without a port.
    let url = url.strip_suffix(':').unwrap_or(&url);
    let parse = |url: &str, may_have_srv| {
        let url = urls::parse(url)
            .ok()
            .filter(|it| it.is_socket() || it.host_port().is_some())?
            .to_string();
        let is_plain = !url.contains(['=', '"', '\'', ';']);
        (is_plain && ferrite_peer::PeerUrl::parse(&url).is_ok())
            .then_some(Seed { url, may_have_srv })
    };
    (parse(url, false).or_else(|| parse(&format!("{url}:{port}"), true))).ok_or_else(|| {
        format!("--join takes peer URLs, host:port or names, separated by commas, and not {text:?}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_takes_what_it_lacks_from_the_own_url() {
        let own = urls::parse("https://a:7").expect("a URL");
        for (text, url, may_have_srv) in [
            ("etcd.internal", "https://etcd.internal:7", true),
            ("b:", "https://b:7", true),
            ("http://b:/", "http://b:7", true),
            ("b:1", "https://b:1", false),
            ("[::1]:1", "https://[::1]:1", false),
            ("HTTP://b:1/", "http://b:1", false),
        ] {
            let seed = seed(text, Some(&own)).expect(text);
            assert_eq!((&*seed.url, seed.may_have_srv), (url, may_have_srv));
        }
        for text in [
            "a=http://b:1",
            "ftp://b:1",
            "b:port",
            "b:70000",
            "\"b:1\"",
            "http://b:1/x",
        ] {
            assert!(seed(text, Some(&own)).is_err(), "{text}");
        }
    }
}
