//! The OTLP receiver of the OpenTelemetry Collector accepts the spans of a member, over gRPC and over HTTP.

use std::fs::File;
use std::process::{Command, Stdio};

use ferrite_testkit::{Cluster, Ports, Process, requests, wait_until};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs go"]
async fn the_collector_accepts_spans() {
    let go = xtask::setup::go().unwrap_or_else(|why| panic!("{why}"));
    let program = xtask::target_dir().join("otel-collector");
    let built = Command::new(go)
        .args(["build", "-trimpath", "-o"])
        .arg(&program)
        .env("CGO_ENABLED", "0")
        .current_dir(xtask::root().join("testing/testkit/foreign/otel-collector"))
        .status();
    assert!(built.expect("go can be run").success());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut ports = Ports::default();
    let [grpc, http] = [ports.take(), ports.take()].map(|port| format!("127.0.0.1:{port}"));
    let output = dir.path().join("spans");
    let collector = Command::new(program)
        .args(["-grpc", &grpc, "-http", &http])
        .stdin(Stdio::null())
        .stdout(File::create(&output).expect("a file"))
        .spawn();
    let _collector = Process(collector.expect("the collector starts"));
    for (address, protocol) in [(grpc, "grpc"), (http, "http/protobuf")] {
        let cluster = Cluster::builder()
            .extra_args(&[
                "--enable-distributed-tracing",
                "--distributed-tracing-sampling-rate=1000000",
            ])
            .variable("OTEL_EXPORTER_OTLP_ENDPOINT", &format!("http://{address}"))
            .variable("OTEL_EXPORTER_OTLP_PROTOCOL", protocol)
            .variable("OTEL_SERVICE_NAME", protocol)
            .start()
            .await;
        let put = requests::put("k", "");
        cluster.client(0).kv().put(put).await.expect("a put");
        wait_until("the collector prints the span", async || {
            let printed = std::fs::read_to_string(&output).unwrap_or_default();
            let service = format!(r#""stringValue":"{protocol}""#);
            let mut exports = printed.lines();
            exports.any(|line| line.contains(&service) && line.contains("etcdserverpb.KV/Put"))
        })
        .await;
    }
}
