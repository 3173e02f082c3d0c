//! Files in the format of `/etc/hosts`.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

/// A hosts file that is read at each lookup. The default, like a missing file, lists nothing.
#[derive(Clone, Debug, Default)]
pub struct HostsFile(Option<PathBuf>);

impl HostsFile {
    /// The file at this path. An empty path means none.
    #[must_use]
    pub fn at(path: &str) -> HostsFile {
        HostsFile((!path.is_empty()).then(|| path.into()))
    }

    /// Returns the addresses of a name.
    #[must_use]
    pub fn addresses(&self, name: &str, port: u16) -> Vec<SocketAddr> {
        let found = addresses(&self.text(), name);
        found.into_iter().map(|ip| (ip, port).into()).collect()
    }

    /// Returns the names of an address.
    #[must_use]
    pub fn names(&self, address: IpAddr) -> Vec<String> {
        names(&self.text(), address)
    }

    fn text(&self) -> String {
        self.0.as_deref().map(read).unwrap_or_default()
    }
}

/// Reads the hosts file of the system.
pub(crate) fn hosts_file() -> String {
    read(Path::new("/etc/hosts"))
}

/// Comments may have any encoding.
fn read(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

fn entries(hosts: &str) -> impl Iterator<Item = (IpAddr, &str)> {
    let lines = hosts
        .trim_start_matches('\u{feff}')
        .split(['\n', '\r'])
        .filter_map(|line| {
            let mut words = line.split('#').next()?.split_whitespace();
            let address: IpAddr = words.next()?.parse().ok()?;
            Some(words.map(move |name| (address.to_canonical(), name)))
        });
    lines.flatten()
}

/// Returns the addresses of a name in the text of a hosts file.
pub(crate) fn addresses(hosts: &str, name: &str) -> Vec<IpAddr> {
    let name = name.trim_end_matches('.');
    entries(hosts)
        .filter(|(_, it)| it.trim_end_matches('.').eq_ignore_ascii_case(name))
        .map(|(address, _)| address)
        .collect()
}

/// Returns the names of an address in the text of a hosts file.
pub(crate) fn names(hosts: &str, address: IpAddr) -> Vec<String> {
    entries(hosts)
        .filter(|(it, _)| *it == address)
        .map(|(_, name)| name.to_owned())
        .collect()
}
