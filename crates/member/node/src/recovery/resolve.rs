//! Compares two lists of peer URLs: first as text, then by the addresses to which their hosts resolve.
//!
//! A member may advertise an IP address and be listed under a DNS name. Name resolution blocks, so only recovery uses
//! this module. Each step of a start runs on a thread of its own, and all its comparisons share one deadline.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ferrite_membership::initial;

/// Time limit of name resolution, after which the lists count as different. This is etcd's value.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before a failed lookup is retried.
const RETRY: Duration = Duration::from_secs(1);

thread_local! {
    /// The deadline of the step that runs on this thread, counted from its first lookup.
    static DEADLINE: Cell<Instant> = Cell::new(Instant::now() + RESOLVE_TIMEOUT);
}

/// Compares two lists of URLs.
///
/// # Errors
/// How the lists differ, with etcd's message.
pub fn same_urls(left: &[String], right: &[String]) -> Result<(), String> {
    same_by(left, right, &mut |host, port| {
        addresses(host, port, DEADLINE.get())
    })
}

/// Returns the first address of a host in each family. Retries until the deadline, because the name of a member that
/// has just been created may not be known yet.
fn addresses(host: &str, port: u16, deadline: Instant) -> Result<Vec<SocketAddr>, String> {
    let address = ferrite_net::join_host_port(host, port);
    loop {
        let error = match ferrite_net::resolve_blocking(&address, deadline) {
            Ok(found) => return Ok(ferrite_net::first_of_each_family(&found)),
            Err(error) => format!("lookup {host}: {error}"),
        };
        tracing::warn!(host, port, error, "failed to resolve URL Host");
        if Instant::now() + RETRY > deadline {
            return Err(error);
        }
        std::thread::sleep(RETRY);
    }
}

type Resolve<'a> = dyn FnMut(&str, u16) -> Result<Vec<SocketAddr>, String> + 'a;

fn same_by(left: &[String], right: &[String], resolve: &mut Resolve<'_>) -> Result<(), String> {
    let Err(why) = initial::same_urls(left, right) else {
        return Ok(());
    };
    if left.len() != right.len() {
        return Err(why);
    }
    let mut resolved = |urls: &[String]| -> Result<Vec<Vec<String>>, String> {
        urls.iter()
            .map(|url| {
                resolved_urls(url, resolve)
                    .map_err(|why| format!("failed to resolve {url:?} ({why})"))
            })
            .collect()
    };
    let (left, right) = (resolved(left)?, resolved(right)?);
    initial::same_urls(&common_forms(&left, &right), &common_forms(&right, &left))
}

/// Selects one resolved form of each URL: one that the other list has too, or else the first.
fn common_forms(urls: &[Vec<String>], others: &[Vec<String>]) -> Vec<String> {
    let is_common = |form: &&String| others.iter().any(|other| other.contains(form));
    let selected = urls
        .iter()
        .filter_map(|forms| forms.iter().find(is_common).or(forms.first()));
    selected.cloned().collect()
}

/// Returns a URL with each address of its host.
fn resolved_urls(url: &str, resolve: &mut Resolve<'_>) -> Result<Vec<String>, String> {
    let unchanged = Ok(vec![url.to_owned()]);
    let Some((scheme, address)) = url.split_once("://") else {
        return unchanged;
    };
    let Some((host, port)) = ferrite_net::split_host_port(address) else {
        return unchanged;
    };
    // These names exist on every machine and do not identify one.
    if scheme.starts_with("unix") || host == "localhost" {
        return unchanged;
    }
    let port: u16 = port
        .parse()
        .map_err(|_| format!("address {address}: invalid port"))?;
    let mut forms = Vec::new();
    for found in resolve(host, port)? {
        tracing::info!(url, host, "resolved-addr" = %found, "resolved URL Host");
        forms.push(format!("{scheme}://{found}"));
    }
    Ok(forms)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compared(local: &[&str], remote: &[&str]) -> Result<(), String> {
        let list =
            |urls: &[&str]| -> Vec<String> { urls.iter().map(|url| (*url).to_owned()).collect() };
        same_by(&list(local), &list(remote), &mut |host, port| match host {
            "one.test" => Ok(vec![([10, 0, 0, 1], port).into()]),
            "six.test" => Ok(vec![([0, 0, 0, 0, 0, 0, 0, 6], port).into()]),
            "both.test" => Ok(vec![
                ([10, 0, 0, 7], port).into(),
                ([0, 0, 0, 0, 0, 0, 0, 7], port).into(),
            ]),
            host => host
                .parse()
                .map(|ip| vec![SocketAddr::new(ip, port)])
                .map_err(|_| format!("lookup {host}: no such host")),
        })
    }

    #[test]
    fn a_host_name_matches_its_resolved_address() {
        assert_eq!(
            compared(
                &["http://10.0.0.1:2380", "http://10.0.0.2:2380"],
                &["http://10.0.0.2:2380", "http://one.test:2380"]
            ),
            Ok(())
        );
        assert_eq!(
            compared(&["https://[::6]:1"], &["https://six.test:1"]),
            Ok(())
        );
        assert_eq!(
            compared(&["http://nobody.test:1"], &["http://nobody.test:1"]),
            Ok(())
        );
    }

    #[test]
    fn a_name_matches_its_address_in_either_family() {
        let names = ["http://both.test:1", "http://both.test:2"];
        let addresses = ["http://10.0.0.7:1", "http://[::7]:2"];
        assert_eq!(compared(&names, &addresses), Ok(()));
        assert_eq!(compared(&addresses, &names), Ok(()));
    }

    #[test]
    fn the_comparisons_of_a_step_share_one_deadline() {
        let start = Instant::now();
        DEADLINE.set(start + RETRY * 3 / 2);
        for n in 0..20 {
            // The resolver rejects a name with an empty label without a query.
            let nameless = [format!("http://m{n}..test:1")];
            let why = same_urls(&nameless, &["http://127.0.0.1:1".to_owned()]).unwrap_err();
            assert!(why.starts_with("failed to resolve"), "{why}");
        }
        assert!(start.elapsed() < RETRY * 15, "{:?}", start.elapsed());
    }

    #[test]
    fn a_url_mismatch_has_etcds_error_message() {
        let differ = |local: &[&str], remote: &[&str]| match compared(local, remote) {
            Ok(()) => format!("{local:?} and {remote:?} are the same"),
            Err(why) => why,
        };
        assert_eq!(
            differ(&["http://10.0.0.1:2380"], &["http://one.test:2381"]),
            "resolved urls: \"http://10.0.0.1:2380\" != \"http://10.0.0.1:2381\""
        );
        assert_eq!(
            differ(&["http://10.0.0.1:2380"], &["https://one.test:2380"]),
            "resolved urls: \"http://10.0.0.1:2380\" != \"https://10.0.0.1:2380\""
        );
        // The address depends on the machine that resolves the name.
        assert_eq!(
            differ(&["http://127.0.0.1:1"], &["http://localhost:1"]),
            "resolved urls: \"http://127.0.0.1:1\" != \"http://localhost:1\""
        );
        assert_eq!(
            differ(&["http://10.0.0.1:1"], &["http://nobody.test:1"]),
            "failed to resolve \"http://nobody.test:1\" (lookup nobody.test: no such host)"
        );
        assert_eq!(
            differ(&["http://a:1"], &["http://a:1", "http://b:1"]),
            "len([\"http://a:1\"]) != len([\"http://a:1\" \"http://b:1\"])"
        );
    }
}
