//! Tests with real server processes: kills, stops, pauses, upgrades, wrong settings. All are in one program, which
//! is linked once; select an area by its module: `cargo test -p ferrite-testkit durability::`.

mod api;
mod configuration;
mod durability;
mod healing;
mod limits;
mod maintenance;
mod membership;
mod migration;
mod network;
mod observability;
mod proxies;
mod replication;
mod salvage;
mod security;
mod support;

use ferrite_testkit::calls::{get, put};

use support::exclusive::{beside_others, measuring};

/// An election timeout for tests that need the same leader throughout, on a busy machine too.
const STABLE_ELECTION_MS: u64 = 4_000;

/// Sends a plain HTTP request; returns the body, or an empty text without an answer.
async fn http_get(endpoint: &str, path: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let address = endpoint.trim_start_matches("http://");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let asked = async {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        std::io::Result::Ok(answer)
    };
    let answer = asked.await.unwrap_or_default();
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    body.to_owned()
}

/// Waits until a member states a cluster version that begins with `version`.
async fn await_cluster_version(member: &ferrite_testkit::Member, version: &str) {
    let raised = format!(r#""etcdcluster":"{version}"#);
    ferrite_testkit::wait_until("the cluster version", async || {
        let versions = http_get(member.endpoint(), "/version").await;
        versions.contains(&raised)
    })
    .await;
}
