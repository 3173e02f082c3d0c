//! Finds endpoints in DNS: the SRV records of a domain list the hosts of a service.
//!
//! The records are sorted according to RFC 2782. The caller resolves the hostnames.

use domain::base::Rtype;

pub use crate::dns::{LookupError, SERVERS_VARIABLE};
use crate::dns::{RecordData, Resolver};

/// A host that provides the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The hostname, with a trailing dot.
    pub target: String,
    /// The port of the service.
    pub port: u16,
    /// Hosts with a lower priority value are tried first.
    pub priority: u16,
    /// Relative share among hosts of the same priority.
    pub weight: u16,
}

fn record(data: &RecordData) -> Option<Record> {
    match data {
        RecordData::Srv(srv) => Some(Record {
            target: format!("{}.", srv.target().to_string().trim_end_matches('.')),
            port: srv.port(),
            priority: srv.priority(),
            weight: srv.weight(),
        }),
        _ => None,
    }
}

async fn lookup_service(
    resolver: &Resolver,
    service: &str,
    domain: &str,
) -> Result<Vec<Record>, LookupError> {
    let asked = format!("_{service}._tcp.{domain}");
    let mut first = None;
    for name in resolver.names(&asked) {
        match resolver.query(&name, Rtype::SRV, record).await {
            Ok(records) => return Ok(order(records)),
            Err((server, reason)) => {
                first.get_or_insert(LookupError {
                    name: asked.clone(),
                    server: server.to_string(),
                    reason: reason.to_string(),
                });
            }
        }
    }
    Err(first.unwrap_or_else(|| LookupError {
        name: asked,
        server: String::new(),
        reason: "no such host".to_owned(),
    }))
}

/// Sorts by priority, then randomly in proportion to the weight.
fn order(mut records: Vec<Record>) -> Vec<Record> {
    records.sort_by_key(|r| (r.priority, r.weight));
    let mut ordered = Vec::with_capacity(records.len());
    while let Some(priority) = records.first().map(|r| r.priority) {
        let equals = records.iter().filter(|r| r.priority == priority);
        let weights: Vec<u64> = equals.map(|r| u64::from(r.weight)).collect();
        let total: u64 = weights.iter().sum();
        // Without randomness, a fixed order is good enough.
        let dice = getrandom::u64().unwrap_or(0) % (total + 1);
        let mut sum = 0;
        let at = weights.iter().position(|weight| {
            sum += weight;
            sum >= dice
        });
        ordered.push(records.remove(at.unwrap_or(0)));
    }
    ordered
}

/// Returns the name of a service: `etcd-client`, with `-ssl` and a suffix if requested.
#[must_use]
pub fn service_name(service: &str, suffix: &str, tls: bool) -> String {
    let mut name = service.to_owned();
    if tls {
        name.push_str("-ssl");
    }
    if !suffix.is_empty() {
        name.push('-');
        name.push_str(suffix);
    }
    name
}

/// Returns the hosts of a service in the order in which to try them.
///
/// # Errors
/// No name server responds, or the service does not exist.
pub async fn lookup(service: &str, domain: &str) -> Result<Vec<Record>, LookupError> {
    lookup_service(&Resolver::of_the_system(), service, domain).await
}

/// Returns the client URLs of a domain, those with TLS first.
///
/// # Errors
/// Neither service exists. The text describes both lookups.
pub async fn client_endpoints(domain: &str, suffix: &str) -> Result<Vec<String>, String> {
    let found = client_records(domain, suffix).await?;
    Ok(found.into_iter().map(|(url, _)| url).collect())
}

/// Like [`client_endpoints`], but also returns the records.
///
/// # Errors
/// The same as for [`client_endpoints`].
pub async fn client_records(domain: &str, suffix: &str) -> Result<Vec<(String, Record)>, String> {
    let resolver = Resolver::of_the_system();
    let (tls, plain) = (
        service_name("etcd-client", suffix, true),
        service_name("etcd-client", suffix, false),
    );
    let (tls, plain) = tokio::join!(
        lookup_service(&resolver, &tls, domain),
        lookup_service(&resolver, &plain, domain),
    );
    if let (Err(tls), Err(plain)) = (&tls, &plain) {
        return Err(format!("dns lookup errors: {tls} and {plain}"));
    }
    let mut found = Vec::new();
    for (scheme, records) in [("https", tls), ("http", plain)] {
        for record in records.unwrap_or_default() {
            let url = format!("{scheme}://{}:{}", record.target, record.port);
            found.push((url, record));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn srv_records_are_ordered_by_priority_and_weight() {
        let record = |target: &str, priority, weight| Record {
            target: target.to_owned(),
            port: 1,
            priority,
            weight,
        };
        let all = vec![
            record("late.", 20, 100),
            record("light.", 10, 1),
            record("heavy.", 10, 1000),
        ];
        let mut heavy_first = 0;
        for _ in 0..200 {
            let ordered = order(all.clone());
            assert_eq!(ordered.len(), 3);
            assert_eq!(ordered[2].target, "late.");
            heavy_first += usize::from(ordered[0].target == "heavy.");
        }
        assert!(heavy_first > 150, "{heavy_first} of 200");
    }

    #[test]
    fn services_are_named_as_etcd_names_them() {
        assert_eq!(service_name("etcd-client", "", true), "etcd-client-ssl");
        assert_eq!(service_name("etcd-client", "x", true), "etcd-client-ssl-x");
        assert_eq!(service_name("etcd-client", "x", false), "etcd-client-x");
    }
}
