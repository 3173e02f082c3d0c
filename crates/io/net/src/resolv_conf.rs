//! Reads `/etc/resolv.conf` like Go's resolver, which etcd uses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const DNS_PORT: u16 = 53;
/// Queried if no name server is configured.
pub(crate) const SERVERS_DEFAULT: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), DNS_PORT),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::LOCALHOST), DNS_PORT),
];
/// The C library's default timeout, if the file sets none.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The C library's default number of attempts.
const ATTEMPTS: u32 = 2;
/// Maximum number of name servers. Like the C library, ignore further ones.
const SERVERS_MAX: usize = 3;
/// Maximum number of search domains. A longer list is a mistake, and each domain costs a query.
const SEARCH_MAX: usize = 32;

/// The name servers and lookup options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResolvConf {
    pub(crate) servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
    pub(crate) timeout: Duration,
    pub(crate) attempts: u32,
    /// Query over TCP only.
    pub(crate) use_tcp: bool,
}

impl ResolvConf {
    /// Reads the file. If it cannot be read, the defaults apply.
    pub(crate) fn of_the_system() -> Self {
        let bytes = std::fs::read(RESOLV_CONF).unwrap_or_default();
        Self::parse(&String::from_utf8_lossy(&bytes), interface_index)
    }

    /// Parses the file's text. `index_of` returns the index of a network interface.
    pub(crate) fn parse(text: &str, index_of: fn(&str) -> Option<u32>) -> Self {
        let mut found = Self {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: TIMEOUT,
            attempts: ATTEMPTS,
            use_tcp: false,
        };
        for line in text.trim_start_matches('\u{feff}').lines() {
            let uncommented = line.split(['#', ';']).next().unwrap_or_default();
            let mut words = uncommented.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let server = words.next().and_then(|word| server(word, index_of));
                    found.servers.extend(server);
                }
                // The last list applies.
                Some("domain") => found.search = domains(words.take(1)),
                Some("search") => found.search = domains(words.take(SEARCH_MAX)),
                Some("options") => words.for_each(|option| found.set_option(option)),
                _ => {}
            }
        }
        found.servers.truncate(SERVERS_MAX);
        if found.servers.is_empty() {
            found.servers = SERVERS_DEFAULT.to_vec();
        }
        found
    }

    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let number = value.parse::<u32>().ok();
        match (name, number) {
            ("ndots", Some(number)) => self.ndots = number.min(15) as usize,
            ("timeout", Some(seconds)) => {
                self.timeout = Duration::from_secs(seconds.clamp(1, 30).into());
            }
            ("attempts", Some(number)) => self.attempts = number.clamp(1, 5),
            ("use-vc" | "usevc" | "tcp", _) => self.use_tcp = true,
            _ => {}
        }
    }

    /// Returns the names to query with the search domains applied, the most likely one first.
    pub(crate) fn names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.trim_end_matches('.').to_owned()];
        }
        let searched = self.search.iter().map(|domain| format!("{name}.{domain}"));
        let mut names: Vec<String> = searched.collect();
        if name.matches('.').count() >= self.ndots {
            names.insert(0, name.to_owned());
        } else {
            names.push(name.to_owned());
        }
        names
    }
}

fn domains<'a>(words: impl Iterator<Item = &'a str>) -> Vec<String> {
    words
        .map(|domain| domain.trim_matches('.').to_owned())
        // The root adds nothing to a name.
        .filter(|domain| !domain.is_empty())
        .collect()
}

/// Parses the address of a name server: with an optional port, and for IPv6 with an optional interface.
pub(crate) fn server(text: &str, index_of: fn(&str) -> Option<u32>) -> Option<SocketAddr> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Some(address);
    }
    let Some((ip, interface)) = text.split_once('%') else {
        return text.parse().ok().map(|ip: IpAddr| (ip, DNS_PORT).into());
    };
    let index = interface.parse().ok().or_else(|| index_of(interface))?;
    Some(SocketAddrV6::new(ip.parse().ok()?, DNS_PORT, 0, index).into())
}

/// Returns the index of a network interface.
pub(crate) fn interface_index(name: &str) -> Option<u32> {
    if name.contains('/') {
        return None;
    }
    let index = std::fs::read_to_string(format!("/sys/class/net/{name}/ifindex")).ok()?;
    index.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> ResolvConf {
        ResolvConf::parse(text, |name| (name == "eth0").then_some(7))
    }

    fn servers(text: &str) -> Vec<String> {
        let servers = parse(text).servers.into_iter();
        servers.map(|server| server.to_string()).collect()
    }

    #[test]
    fn servers_and_options_apply() {
        let conf = parse(
            "# comment\nnameserver 10.0.0.1 # first\nnameserver fe80::1\nnameserver bad\n\
             search a.example b.example\noptions ndots:3 timeout:1 attempts:4 rotate\n",
        );
        assert_eq!(
            conf.servers,
            [
                "10.0.0.1:53".parse().unwrap(),
                "[fe80::1]:53".parse().unwrap()
            ]
        );
        assert_eq!((conf.timeout, conf.attempts), (Duration::from_secs(1), 4));
        assert!(!conf.use_tcp && parse("options use-vc").use_tcp);
        assert_eq!(
            conf.names("_x._tcp.y"),
            ["_x._tcp.y.a.example", "_x._tcp.y.b.example", "_x._tcp.y"]
        );
        assert_eq!(conf.names("_x._tcp.y.z")[0], "_x._tcp.y.z");
        assert_eq!(conf.names("_x._tcp.y."), ["_x._tcp.y"]);
    }

    #[test]
    fn a_scoped_address_needs_an_existing_interface() {
        assert_eq!(
            servers("nameserver fe80::1%eth0\nnameserver fe80::2%3\nnameserver fe80::3%gone"),
            ["[fe80::1%7]:53", "[fe80::2%3]:53"]
        );
        assert_eq!(interface_index("../../etc"), None);
    }

    #[test]
    fn without_name_servers_localhost_is_queried() {
        for text in ["", "search a.example\n", "nameserver\n"] {
            assert_eq!(servers(text), ["127.0.0.1:53", "[::1]:53"], "{text:?}");
        }
    }

    #[test]
    fn files_of_editors_and_dhcp_clients_are_read() {
        let conf = parse(
            "\u{feff}nameserver\t10.0.0.1\r\n; comment\r\ndomain old.example\r\n\
             search . a.example. # comment\r\noptions edns0 trust-ad ndots:5\r\n",
        );
        assert_eq!(conf.servers, ["10.0.0.1:53".parse().unwrap()]);
        assert_eq!(conf.names("m1"), ["m1.a.example", "m1"]);
        assert_eq!(conf.ndots, 5);
    }
}
