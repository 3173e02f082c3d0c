//! Bootstraps a cluster whose members are listed in SRV records.
//!
//! `_etcd-server-ssl._tcp` lists the members whose peer port uses TLS, and `_etcd-server._tcp` the others. The record
//! that resolves to an advertised URL of this member gets its name; the others are numbered. All this happens before
//! anything is on disk. [`ferrite_net::srv`] chooses the name servers. All lookups run at the same time, so that slow
//! ones do not add up.

use std::net::SocketAddr;

use ferrite_net::srv;
use futures_util::future::{join_all, try_join_all};

use ferrite_settings::dns::Settings;
use ferrite_settings::urls::Url;

/// The members that the records list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SrvCluster {
    /// The members in the format of `--initial-cluster`: `name=URL,name=URL`.
    pub cluster: String,
    /// Whether any of them uses TLS.
    pub encrypted: bool,
}

/// Looks up the members in DNS. `name` and `advertised` identify this one.
///
/// # Errors
/// Returns etcd's message if no member is listed, or this one is not.
pub async fn members(
    settings: &Settings,
    name: &str,
    advertised: &[Url],
) -> Result<SrvCluster, String> {
    let mut found = Vec::new();
    let mut failures = Vec::new();
    let services = [("https", true), ("http", false)].map(async |(scheme, encrypted)| {
        let service = srv::service_name("etcd-server", &settings.suffix, encrypted);
        let asked = service_members(settings, &service, scheme, name, advertised).await;
        (scheme, encrypted, service, asked)
    });
    for (scheme, encrypted, service, asked) in join_all(services).await {
        let failure = match asked {
            Ok(members) => {
                found.extend(members);
                String::new()
            }
            Err(why) => why,
        };
        tracing::info!(
            "service-scheme" = scheme,
            "service-name" = service,
            "server-name" = name,
            "discovery-srv" = settings.domain,
            "advertise-peer-urls" = ?texts(advertised),
            "found-cluster" = ?found,
            error = failure,
            "get cluster for {} SRV",
            if encrypted { "etcd-server-ssl" } else { "etcd-server" }
        );
        if !failure.is_empty() {
            failures.push(failure);
        }
    }
    let failure = failures.join("\n");
    if !failure.is_empty() {
        tracing::warn!(error = failure, "failed to resolve during SRV discovery");
    }
    if found.is_empty() {
        return Err(failure);
    }
    for node in &found {
        tracing::info!(node, "got bootstrap from DNS for etcd-server");
    }
    let own = format!("{name}=");
    if !found.iter().any(|member| member.starts_with(&own)) {
        return Err(format!(
            "cannot find local etcd member {name:?} in SRV records"
        ));
    }
    Ok(SrvCluster {
        encrypted: found.iter().any(|member| member.contains("https://")),
        cluster: found.join(","),
    })
}

/// Returns the members in the records of one service.
async fn service_members(
    settings: &Settings,
    service: &str,
    scheme: &str,
    name: &str,
    advertised: &[Url],
) -> Result<Vec<String>, String> {
    let querying = |why: String| format!("error querying DNS SRV records for _{service} {why}");
    let (own, records) = tokio::join!(
        try_join_all(advertised.iter().map(|url| resolve(&url.address))),
        srv::lookup(service, &settings.domain),
    );
    let own: Vec<_> = own.map_err(querying)?.into_iter().zip(advertised).collect();
    let records = records.map_err(|error| querying(error.to_string()))?;
    let lookups = records.iter().map(async |record| {
        // Hosts in records end with a dot; those in URLs do not.
        let host = record.target.strip_suffix('.').unwrap_or(&record.target);
        let address = format!("{host}:{}", record.port);
        let resolved = resolve(&address).await;
        (address, resolved)
    });
    let mut members = Vec::new();
    let mut failure = None;
    let mut unnamed = 0_usize;
    for (address, resolved) in join_all(lookups).await {
        let resolved = match resolved {
            Ok(resolved) => resolved,
            Err(why) => {
                failure = Some(why);
                continue;
            }
        };
        let this = own
            .iter()
            .find(|(known, _)| known.iter().any(|one| resolved.contains(one)));
        if let Some((_, url)) = this.filter(|(_, url)| url.scheme != scheme) {
            failure = Some(format!(
                "bootstrap at {scheme}://{address} from DNS for {service} has scheme mismatch with expected peer {url}"
            ));
            continue;
        }
        let member = match this {
            Some(_) if !name.is_empty() => name.to_owned(),
            _ => {
                unnamed += 1;
                (unnamed - 1).to_string()
            }
        };
        members.push(format!("{member}={scheme}://{address}"));
    }
    match failure {
        Some(why) if members.is_empty() => Err(querying(why)),
        _ => Ok(members),
    }
}

/// Resolves a host and port to the first address of each family.
async fn resolve(address: &str) -> Result<Vec<SocketAddr>, String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let found = ferrite_net::resolve(address)
        .await
        .map_err(|error| format!("lookup {host}: {error}"))?;
    Ok(ferrite_net::first_of_each_family(&found))
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(Url::to_string).collect()
}
