//! Starts a console, and fills its cluster with data.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{ChildStdout, Stdio};
use std::time::{Duration, Instant};

use ferrite_testkit::calls::{get, put};
use ferrite_testkit::{
    Client, Cluster, Process, ServerKind, ferrite_program, launch, pb, requests,
};

/// A running `etcdctl console`. It stops when this is dropped.
pub struct Console {
    _process: Process,
    output: BufReader<ChildStdout>,
}

impl Console {
    pub fn start(endpoints: &[String], more: &[&str]) -> Self {
        let command = &mut launch::command(ferrite_program("etcdctl"));
        let mut child = command
            .args([
                "--endpoints",
                &endpoints.join(","),
                "console",
                "--open=false",
            ])
            .args(more)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map(Process)
            .expect("etcdctl starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        Self {
            _process: child,
            output,
        }
    }

    /// Returns the next address that the console prints.
    pub fn address(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("an address");
        assert!(line.starts_with("http://127.0.0.1:"), "{line}");
        line.trim_end().to_owned()
    }
}

/// Writes keys in large transactions.
pub async fn put_all(client: &Client, keys: impl Iterator<Item = String>) {
    let keys: Vec<String> = keys.collect();
    for some in keys.chunks(OPERATIONS_MAX) {
        let put = |key: &String| requests::put_op(key, "x");
        let request = pb::TxnRequest {
            success: some.iter().map(put).collect(),
            ..Default::default()
        };
        client.kv().txn(request).await.expect("many writes");
    }
}

/// Number of operations in a transaction.
pub const OPERATIONS_MAX: usize = 1_000;

/// Starts three members. One of them runs etcd.
pub async fn three_members() -> Cluster {
    Cluster::builder()
        .kinds(&[ServerKind::Ferrite, ServerKind::Ferrite, ServerKind::Etcd])
        .extra_args(&[&format!("--max-txn-ops={OPERATIONS_MAX}")])
        .start()
        .await
}

/// Sends a request and returns the response.
pub fn request(address: &str, target: &str, headers: &str) -> String {
    let host = address.strip_prefix("http://").expect("an address");
    let host = host.split('/').next().expect("a host");
    let mut stream = TcpStream::connect(host).expect("the console listens");
    let headers = headers.replace("HOST", host);
    write!(
        stream,
        "{target} HTTP/1.1\r\n{headers}Connection: close\r\n\r\n"
    )
    .expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

/// Writes keys like those of real clusters.
pub async fn fill(client: &Client) {
    let workloads = ["billing", "checkout", "search", "shop-frontend"];
    put_all(
        client,
        workloads
            .iter()
            .flat_map(|name| (0..40).map(move |n| format!("/services/{name}/10.0.{n}.17:8443"))),
    )
    .await;
    put_all(client, (0..2400).map(|n| format!("/sessions/{n:08x}"))).await;
    for (version, replicas) in [("1.4.1", 3), ("1.4.2", 3), ("1.5.0", 5)] {
        let config = format!(
            r#"{{"image":"registry.example/checkout:{version}","replicas":{replicas},"limits":{{"cpu":"500m","memory":"256Mi"}},"regions":["eu-west","us-east"]}}"#
        );
        put(client, "/config/checkout", &config).await;
    }
    put(client, "/config/billing", "{}").await;
    put(client, "/feature/new-search", "on").await;
    // An object as Kubernetes stores it: its type, then its metadata.
    let pod = "k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x10\n\x0e\n\x03web\x1a\x07default";
    put(client, "/registry/pods/default/web", pod).await;
}

/// Requests a lock as `etcdctl lock` does. Returns the ID of the lease.
pub async fn queue_for_lock(client: &Client, name: &str) -> String {
    let request = pb::LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = client.lease().lease_grant(request).await.expect("a lease");
    let lease = lease.into_inner().id;
    let request = requests::leased_put(format!("{name}/{lease:x}"), "", lease);
    client.kv().put(request).await.expect("a write");
    format!("{lease:x}")
}

/// Writes and reads at a changing rate for one minute, which is the initial time span of the charts.
pub async fn load_for_a_minute(client: &Client) {
    let begun = Instant::now();
    for n in 0.. {
        let seconds = begun.elapsed().as_secs_f64();
        if seconds > 64.0 {
            return;
        }
        put(client, &format!("/sessions/{:08x}", n % 2400), "x").await;
        get(client, "/config/checkout").await;
        get(client, "/feature/new-search").await;
        let pause = 9.0 + 5.0 * (seconds / 6.0).sin() + 3.0 * (seconds / 2.3).sin();
        tokio::time::sleep(Duration::from_secs_f64(pause / 1000.0)).await;
    }
}
