//! A web page in the user's browser reaches no port, unless `--cors` lists its site.

use ferrite_testkit::ServerKind::{Ferrite, Witness};
use ferrite_testkit::{Cluster, Ports};

use crate::proxies::grpc_proxy::Proxy;
use crate::support::wire::{self, Answer, asked, told};
use crate::{beside_others, get};

/// The headers of pages that no port admits by default.
const FOREIGN: [&str; 6] = [
    "Origin: https://site.example\r\n",
    "Origin: null\r\n",
    "Host: localhost:2379\r\nOrigin: http://localhost:3000\r\n",
    "Host: 127.0.0.1:2379\r\nOrigin: http://127.0.0.2:2379\r\n",
    // A site has pointed its name at the member. The browser then omits the origin of a GET.
    "Host: site.example:2379\r\nOrigin: http://site.example:2379\r\n",
    "Host: site.example:2379\r\nAccept-Language: en\r\n",
];
/// The headers of WebSocket libraries, a browser's address bar, Node.js and curl.
const NO_PAGE: [&str; 6] = [
    "Host: localhost:2379\r\nOrigin: http://localhost:2379\r\n",
    "Host: [::1]:2379\r\nOrigin: http://[::1]:2379\r\n",
    "Host: 10.0.0.1\r\nOrigin: http://10.0.0.1\r\n",
    "Host: 10.0.0.1:2379\r\nAccept-Language: en\r\n",
    "Host: alias:2379\r\nAccept-Language: *\r\n",
    "Host: alias:2379\r\n",
];
const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

fn is_refused(answer: &Answer) -> bool {
    // The peer port answers with 421.
    answer.status.contains(" 421 ") || answer.body.starts_with("web pages of ")
}

async fn admits_no_page(url: &str, path: &str) {
    for headers in FOREIGN {
        let answer = asked(url, "GET", path, headers).await;
        assert!(is_refused(&answer), "{path} {headers}: {answer:?}");
    }
    for headers in NO_PAGE {
        let answer = asked(url, "GET", path, headers).await;
        assert_eq!(answer.status, "HTTP/1.1 200 OK", "{path} {headers}");
    }
}

/// Puts the key `k` by a request that needs no preflight.
async fn simple_put(url: &str, origin: &str) -> Answer {
    let body = r#"{"key":"aw==","value":"dg=="}"#;
    let request = format!(
        "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nOrigin: {origin}\r\nContent-Type: text/plain\r\n\
         Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    Answer::of(&told(url, request.as_bytes()).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_no_port_serves_a_web_page() {
    let _turn = beside_others().await;
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::default());
    let metrics = format!("http://127.0.0.1:{}", ports.take());
    let cluster = Cluster::builder()
        .kinds(&[Ferrite, Ferrite, Witness])
        .extra_args_at(0, &["--listen-metrics-urls", &metrics])
        .start()
        .await;
    let (member, witness) = (cluster.member(0), cluster.member(2));
    let proxy = Proxy::start(Ferrite, &dir, &[member.endpoint()], &[]).await;
    for (url, path) in [
        (member.endpoint(), "/debug/vars"),
        (member.peer_url(), "/members"),
        (member.peer_url(), "/raft/probing"),
        (metrics.as_str(), "/livez"),
        (witness.endpoint(), "/version"),
        (witness.peer_url(), "/version"),
        (proxy.address.as_str(), "/proxy/metrics"),
    ] {
        admits_no_page(url, path).await;
    }
    assert!(is_refused(
        &simple_put(member.endpoint(), "https://site.example").await
    ));
    assert_eq!(get(&cluster.client(0), "k").await, None);
    let version = wire::get(member.endpoint(), "/version").await;
    assert_eq!(version.header("access-control-allow-origin"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_starts_serves_no_web_page() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--auto-rejoin"])
        .build();
    let member = cluster.member(0);
    member.start();
    member.await_log("starting an etcd server").await;
    admits_no_page(member.endpoint(), "/livez").await;
    assert!(is_refused(
        &asked(member.peer_url(), "GET", "/members", FOREIGN[0]).await
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_listed_sites_and_advertised_names_are_admitted() {
    let _turn = beside_others().await;
    let flags = [
        "--cors=https://a.example,http://b.example:80",
        "--advertise-client-urls=http://member.example:2379",
    ];
    let cluster = Cluster::builder().extra_args(&flags).start().await;
    let (url, client) = (cluster.member(0).endpoint(), cluster.client(0));
    for origin in ["https://site.example", "http://a.example", "null"] {
        let header = format!("Origin: {origin}\r\n");
        for answer in [
            simple_put(url, origin).await,
            asked(url, "OPTIONS", "/v3/kv/put", &header).await,
            asked(url, "GET", "/v3/watch", &(header.clone() + UPGRADE)).await,
        ] {
            assert_eq!(answer.status, "HTTP/1.1 403 Forbidden", "{origin}");
        }
    }
    assert_eq!(get(&client, "k").await, None);
    for origin in ["https://a.example", "http://b.example"] {
        let answer = simple_put(url, origin).await;
        assert_eq!(answer.header("access-control-allow-origin"), Some(origin));
    }
    assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
    let own = "Host: member.example:2379\r\nOrigin: http://member.example:2379\r\n";
    assert_eq!(
        asked(url, "GET", "/version", own).await.status,
        "HTTP/1.1 200 OK"
    );
    let listed = "Origin: https://a.example\r\n";
    assert!(is_refused(
        &asked(cluster.member(0).peer_url(), "GET", "/members", listed).await
    ));
}
