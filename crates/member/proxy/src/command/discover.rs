//! Discovers members through SRV records, for the gateway and the gRPC proxy.

use std::time::Duration;

use ferrite_client::srv::{self, Record};
use ferrite_tls::{ClientTls, TlsInfo};
use futures_util::future::join_all;

use super::StartError;

/// Time limit for connecting to a member to test it; the same as etcd's.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags for discovery.
pub(super) struct SrvQuery<'a> {
    pub domain: &'a str,
    pub suffix: &'a str,
    pub insecure: bool,
    pub ca_file: &'a str,
}

/// A member's URL and its SRV record.
pub(super) type SrvMember = (String, Record);

/// Returns the members that DNS lists; none if discovery is not configured. Unless `insecure` is set, skips members
/// that do not use TLS or cannot be reached.
pub(super) async fn discover_members(asked: &SrvQuery<'_>) -> Result<Vec<SrvMember>, StartError> {
    let domain = asked.domain;
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let found = srv::client_records(domain, asked.suffix)
        .await
        .map_err(StartError::Stderr)?;
    let endpoints = urls(&found);
    tracing::info!(
        "srv-server" = domain,
        ?endpoints,
        "discovered cluster from SRV"
    );
    if asked.insecure {
        return Ok(found);
    }
    tracing::info!(
        "srv-server" = domain,
        ?endpoints,
        "validating discovered SRV endpoints"
    );
    let info = TlsInfo {
        trusted_ca_file: asked.ca_file.to_owned(),
        ..TlsInfo::default()
    };
    let (good, why) = match ClientTls::new(&info, &[]) {
        Ok(_) => reachable(found).await,
        Err(error) => (Vec::new(), vec![error.to_string()]),
    };
    let endpoints = urls(&good);
    if why.is_empty() {
        tracing::info!(
            "srv-server" = domain,
            ?endpoints,
            "using validated discovered SRV endpoints"
        );
    } else {
        tracing::warn!(
            "srv-server" = domain,
            ?endpoints,
            error = why.join(","),
            "failed to validate discovered endpoints"
        );
    }
    Ok(good)
}

/// Separates the members that use TLS and accept connections from the others, and returns the reasons for skipping
/// those. All members are tested at the same time.
async fn reachable(found: Vec<SrvMember>) -> (Vec<SrvMember>, Vec<String>) {
    let results = join_all(found.iter().map(|(url, _)| test_member(url))).await;
    let (mut good, mut why) = (Vec::new(), Vec::new());
    for (member, result) in found.into_iter().zip(results) {
        match result {
            Ok(()) => good.push(member),
            Err(reason) => why.push(reason),
        }
    }
    (good, why)
}

async fn test_member(url: &str) -> Result<(), String> {
    let Some(address) = url.strip_prefix("https://") else {
        return Err(format!("{url:?} is insecure"));
    };
    match tokio::time::timeout(DIAL_TIMEOUT, ferrite_net::dial(address)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(format!("{url:?} failed to dial ({error})")),
        Err(_) => Err(format!("{url:?} failed to dial (i/o timeout)")),
    }
}

fn urls(found: &[SrvMember]) -> Vec<String> {
    found.iter().map(|(url, _)| url.clone()).collect()
}
