//! Splits and joins addresses of the form `host:port`.

/// Splits an address into host and port. An IPv6 address must be in brackets, which are removed. Both parts may be
/// empty.
#[must_use]
pub fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(inner) => Some((inner.strip_suffix(']')?, port)),
        None => (!host.contains([':', '[', ']'])).then_some((host, port)),
    }
}

/// Joins a host and a port. An IPv6 address gets brackets.
#[must_use]
pub fn join_host_port(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_split_as_in_go() {
        assert_eq!(split_host_port("a:1"), Some(("a", "1")));
        assert_eq!(split_host_port("[::1]:1"), Some(("::1", "1")));
        assert_eq!(split_host_port(":1"), Some(("", "1")));
        for bad in ["a", "::1:1", "[::1]", "[::1:1"] {
            assert_eq!(split_host_port(bad), None, "{bad}");
        }
        assert_eq!(join_host_port("::1", 1), "[::1]:1");
        assert_eq!(join_host_port("a", 1), "a:1");
    }
}
