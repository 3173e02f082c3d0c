//! Chooses the members' ports. A data directory keeps its ports, because the members store each other's addresses.

use std::net::TcpListener;
use std::path::Path;

use ferrite_cli::launch::free_ports;

use super::names::{MEMBERS, NAMES};

/// Client and peer port of each of the first three members.
pub type Ports = [(u16, u16); MEMBERS];

/// The default ports, which are those of etcd's example cluster with three members.
const USUAL: Ports = [(2379, 2380), (22379, 22380), (32379, 32380)];
/// Maximum of `--base-port`, because six ports from it on are used.
pub const BASE_MAX: u16 = 65_530;
/// The file in the data directory that stores the ports.
const FILE: &str = "ports";
/// The file that stores the ports of all members after one was added or removed.
const RESIZED_FILE: &str = "members";

/// Chooses the members' ports and stores them in the data directory. Ports that are already stored there are used
/// again. Otherwise the ports start at `base`. Without `base` they are the default ports or, if one of these is in use,
/// other free ports.
///
/// # Errors
/// Returns a message for the user, for example if a port is in use.
pub fn choose(base: Option<u16>, data_dir: &Path) -> Result<Ports, String> {
    let file = data_dir.join(FILE);
    let kept = std::fs::read_to_string(&file)
        .ok()
        .and_then(|text| parse(&text));
    let ports = match (kept, base) {
        (Some(kept), Some(base)) if kept != from_base(base) => {
            return Err(format!(
                "the members in {} have other ports, starting with {}: leave out --base-port, or add --fresh",
                data_dir.display(),
                kept[0].0
            ));
        }
        (Some(ports), _) => ports,
        (None, Some(base)) => from_base(base),
        // Older releases did not store the ports, and always used the default ones.
        (None, None) if has_data(data_dir) || all(&USUAL).all(is_free) => USUAL,
        (None, None) => free().ok_or("there are no free ports on 127.0.0.1")?,
    };
    check_free(&ports)?;
    std::fs::write(&file, to_text(&ports))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    Ok(ports)
}

/// Deletes the stored ports of a data directory.
pub fn forget(data_dir: &Path) -> std::io::Result<()> {
    [FILE, RESIZED_FILE].into_iter().try_for_each(|file| {
        match std::fs::remove_file(data_dir.join(file)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    })
}

/// Returns the ports of the members that a data directory has: `first`, unless members were added or removed.
///
/// # Errors
/// Returns a message for the user if a port is in use.
pub fn of_members(first: &Ports, data_dir: &Path) -> Result<Vec<(u16, u16)>, String> {
    let text = std::fs::read_to_string(data_dir.join(RESIZED_FILE)).unwrap_or_default();
    let kept = parse_pairs(&text).filter(|ports| (1..=NAMES.len()).contains(&ports.len()));
    let ports = kept.unwrap_or_else(|| first.to_vec());
    check_free(&ports)?;
    Ok(ports)
}

/// Stores the ports for [`of_members`].
pub fn store_members(ports: &[(u16, u16)], data_dir: &Path) -> std::io::Result<()> {
    std::fs::write(data_dir.join(RESIZED_FILE), to_text(ports))
}

/// Chooses the ports of the member after those in `used`. The ports of a stopped member are free, but not available.
pub fn next(first: &Ports, used: &[(u16, u16)]) -> Option<(u16, u16)> {
    let is_unused =
        |(client, peer): &(u16, u16)| all(used).all(|port| port != *client && port != *peer);
    first
        .get(used.len())
        .copied()
        .or_else(|| free()?.into_iter().find(is_unused))
}

fn check_free(ports: &[(u16, u16)]) -> Result<(), String> {
    match all(ports).find(|port| !is_free(*port)) {
        Some(port) => Err(format!(
            "port {port} on 127.0.0.1 is in use: end the program that listens there, or choose other ports with --base-port and another --data-dir"
        )),
        None => Ok(()),
    }
}

fn to_text(ports: &[(u16, u16)]) -> String {
    let words: Vec<String> = all(ports).map(|port| port.to_string()).collect();
    words.join(" ") + "\n"
}

fn has_data(data_dir: &Path) -> bool {
    NAMES.iter().any(|name| data_dir.join(name).exists())
}

fn all(ports: &[(u16, u16)]) -> impl Iterator<Item = u16> {
    ports.iter().flat_map(|(client, peer)| [*client, *peer])
}

fn from_base(base: u16) -> Ports {
    let port = |offset| base.saturating_add(offset);
    [(port(0), port(1)), (port(2), port(3)), (port(4), port(5))]
}

fn parse(text: &str) -> Option<Ports> {
    parse_pairs(text)?.try_into().ok()
}

fn parse_pairs(text: &str) -> Option<Vec<(u16, u16)>> {
    let ports: Vec<u16> = text
        .split_whitespace()
        .map(|word| word.parse().ok())
        .collect::<Option<_>>()?;
    match ports.as_chunks() {
        (pairs, []) => Some(pairs.iter().map(|&[client, peer]| (client, peer)).collect()),
        _ => None,
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
}

fn free() -> Option<Ports> {
    let ports = free_ports(2 * MEMBERS).ok()?;
    Some(std::array::from_fn(|at| (ports[2 * at], ports[2 * at + 1])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_playground_reuses_its_ports_and_reports_a_port_in_use() {
        let dir = tempfile::tempdir().expect("a directory");
        // Another process may take a free port at any moment. The test then begins again with other ports.
        let attempt = |_| {
            let ports = free().expect("free ports");
            let text: Vec<String> = all(&ports).map(|port| port.to_string()).collect();
            std::fs::write(dir.path().join(FILE), text.join(" ")).expect("a file");
            assert_eq!(choose(None, dir.path()).ok()?, ports);
            Some((ports, TcpListener::bind(("127.0.0.1", ports[0].0)).ok()?))
        };
        let (ports, used) = (0..100).find_map(attempt).expect("the stored ports");
        let refused = choose(Some(1), dir.path()).expect_err("other ports");
        assert!(refused.contains("--fresh"), "{refused}");
        let refused = choose(None, dir.path()).expect_err("a used port");
        assert!(
            refused.starts_with(&format!("port {} ", ports[0].0)),
            "{refused}"
        );
        drop(used);
        forget(dir.path()).expect("it can be deleted");
        forget(dir.path()).expect("it is deleted");
    }
}
