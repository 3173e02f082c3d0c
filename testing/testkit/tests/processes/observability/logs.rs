//! The log: the format of every line, the startup banner, what no line may contain, where the lines go, and changes
//! while the server runs.

use std::io::Read;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use ferrite_client::{Client, Config};
use ferrite_testkit::{
    Cluster, Ports, Process, WAIT_TIMEOUT, calls, eventually, ferrite_program, json_lines, launch,
    pb, requests, run, wait_until,
};
use serde_json::Value;

use crate::{beside_others, get, put};

/// Parses the lines as JSON; fails on any other line.
fn lines(log: &str) -> Vec<Value> {
    log.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
        .collect()
}

fn text<'a>(line: &'a Value, key: &str) -> &'a str {
    line[key].as_str().unwrap_or_default()
}

fn with_message<'a>(lines: &'a [Value], message: &str) -> &'a Value {
    lines
        .iter()
        .find(|line| text(line, "msg") == message)
        .unwrap_or_else(|| panic!("no line says {message:?}"))
}

/// `folder/file.rs:7`
fn is_caller(caller: &str) -> bool {
    let Some((place, line)) = caller.rsplit_once(':') else {
        return false;
    };
    place.contains('.') && line.parse::<u32>().is_ok()
}

/// Runs a cluster at debug level and uses most features.
#[tokio::test(flavor = "multi_thread")]
async fn every_line_has_the_standard_keys_and_a_normal_run_logs_no_error() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .extra_args(&["--log-level=debug"])
        .start()
        .await;
    let client = cluster.client(0);
    put(&client, "k", "v").await;
    assert_eq!(get(&client, "k").await.as_deref(), Some("v"));
    for member in cluster.members() {
        assert!(!member.terminate().await.success());
    }
    for member in cluster.members() {
        let log = member.log();
        let lines = lines(&log);
        for (line, raw) in lines.iter().zip(log.lines()) {
            for key in ["level", "ts", "caller", "msg"] {
                assert!(!text(line, key).is_empty(), "no {key}: {raw}");
            }
            assert!(is_caller(text(line, "caller")), "{raw}");
            assert!(raw.starts_with("{\"level\":\""), "{raw}");
            assert_ne!(text(line, "level"), "error", "{raw}");
        }
        for message in [
            "Initialize and start etcd server",
            "configuring peer listeners",
            "configuring client listeners",
            "published local member to cluster through raft",
            "ready to serve client requests",
            "serving client traffic insecurely; this is strongly discouraged!",
            "now serving peer/client/metrics",
            "received signal; shutting down",
            "closing etcd server",
            "closed etcd server",
        ] {
            with_message(&lines, message);
        }
    }
}

/// The settings in the startup banner of etcd 3.7.5; `auto-compaction-interval` is derived from the retention.
const BANNER: &[&str] = &[
    "etcd-version",
    "git-sha",
    "go-version",
    "go-os",
    "go-arch",
    "max-cpu-set",
    "max-cpu-available",
    "member-initialized",
    "name",
    "data-dir",
    "wal-dir",
    "wal-dir-dedicated",
    "member-dir",
    "force-new-cluster",
    "heartbeat-interval",
    "election-timeout",
    "initial-election-tick-advance",
    "snapshot-count",
    "max-wals",
    "max-snapshots",
    "snapshot-catchup-entries",
    "initial-advertise-peer-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "listen-client-urls",
    "listen-metrics-urls",
    "local-address",
    "cors",
    "host-whitelist",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "quota-backend-bytes",
    "max-request-bytes",
    "max-concurrent-streams",
    "pre-vote",
    "feature-gates",
    "initial-corrupt-check",
    "corrupt-check-time-interval",
    "compact-check-time-interval",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "auto-compaction-interval",
    "discovery-token",
    "discovery-endpoints",
    "discovery-dial-timeout",
    "discovery-request-timeout",
    "discovery-keepalive-time",
    "discovery-keepalive-timeout",
    "discovery-insecure-transport",
    "discovery-insecure-skip-tls-verify",
    "discovery-cert",
    "discovery-key",
    "discovery-cacert",
    "discovery-user",
    "downgrade-check-interval",
    "max-learners",
    "v2-deprecation",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn the_startup_banner_lists_every_setting() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder()
        .extra_args(&[
            "--feature-gates=LeaseCheckpoint=true,CompactHashCheck=true",
            "--corrupt-check-time=90s",
        ])
        .variable("GOMAXPROCS", "6")
        .start()
        .await;
    let lines = lines(&cluster.member(0).log());
    let banner = with_message(&lines, "starting an etcd server");
    let banner = banner.as_object().expect("an object");
    for key in BANNER {
        assert!(banner.contains_key(*key), "{key} is missing: {banner:?}");
    }
    assert_eq!(banner["etcd-version"], "3.7.5");
    assert_eq!(banner["corrupt-check-time-interval"], "1m30s");
    assert_eq!(banner["member-initialized"], false);
    assert_eq!(
        banner["feature-gates"],
        "CompactHashCheck=true,LeaseCheckpoint=true"
    );
    assert_eq!(banner["max-cpu-set"], 6);
    // Half of the processors serve clients.
    let pid = cluster.member(0).pid().expect("it runs");
    // A thread sets its name when it first runs.
    eventually("three threads serve clients", WAIT_TIMEOUT, async || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("its threads");
        let names = threads
            .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
        (names.filter(|name| name.starts_with("client-")).count() == 3).then_some(())
    })
    .await;
    // Compares with the banner of etcd, where both have the same fields.
    let etcd = Cluster::builder()
        .kinds(&[ferrite_testkit::ServerKind::Etcd])
        .variable("GOMAXPROCS", "6")
        .start()
        .await;
    let log = etcd.member(0).log();
    let etcd: Vec<Value> = json_lines(&log).collect();
    let etcd = with_message(&etcd, "starting an etcd server");
    for key in [
        "heartbeat-interval",
        "election-timeout",
        "go-os",
        "go-arch",
        "max-cpu-set",
        "max-cpu-available",
        "member-initialized",
        "initial-cluster-state",
        "quota-backend-bytes",
        "pre-vote",
        "downgrade-check-interval",
    ] {
        assert_eq!(banner[key], etcd[key], "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn values_never_appear_in_the_log() {
    let _turn = beside_others().await;
    const SECRET: &str = "fuchsia-marmalade";
    let cluster = Cluster::builder()
        .extra_args(&[
            "--log-level=debug",
            // Treats every request as slow.
            "--warning-apply-duration=1ns",
            "--warning-unary-request-duration=1ns",
        ])
        .start()
        .await;
    let client = cluster.client(0);
    put(&client, "k", SECRET).await;
    assert_eq!(get(&client, "k").await.as_deref(), Some(SECRET));
    let compare = requests::value_equals("k", SECRET);
    let write = requests::put("k2", SECRET);
    let txn = requests::txn_if(
        vec![compare],
        vec![requests::op(pb::request_op::Request::RequestPut(write))],
    );
    let answer = client.kv().txn(txn).await.expect("a transaction");
    assert!(answer.into_inner().succeeded);
    let member = cluster.member(0);
    member.await_log("request stats").await;
    member.terminate().await;
    assert!(!member.log_contains(SECRET), "a value was logged");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_outputs_and_format_follow_their_flags() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let [one, two] = ["one.log", "two.log"].map(|name| dir.path().join(name));
    let outputs = format!("--log-outputs={},{},stderr", one.display(), two.display());
    let cluster = Cluster::builder()
        .extra_args(&["--log-format=console", "--log-level=warn", &outputs])
        .build();
    let member = cluster.member(0);
    member.start();
    // At this log level the server does not report that it is ready.
    let client = cluster.client(0);
    eventually("it serves", WAIT_TIMEOUT, async || {
        calls::try_status(&client).await.ok()
    })
    .await;
    member.terminate().await;
    let log = std::fs::read_to_string(&one).expect("a log");
    assert_eq!(log, std::fs::read_to_string(&two).expect("a log"));
    assert_eq!(log, member.log());
    assert!(!log.is_empty());
    for line in log.lines() {
        let parts: Vec<&str> = line.split('\t').collect();
        let [ts, level, caller, message, ..] = parts[..] else {
            panic!("{line}");
        };
        assert_eq!(level, "warn", "{line}");
        assert!(ts.starts_with("20") && ts.len() >= 27, "{line}");
        assert!(is_caller(caller), "{line}");
        assert!(!message.is_empty(), "{line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_log_file_is_rotated() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("etcd.log");
    let full = "x".repeat((1 << 20) - 10);
    std::fs::write(&path, &full).expect("a file");
    let cluster = Cluster::builder()
        .extra_args(&[
            &format!("--log-outputs={}", path.display()),
            "--enable-log-rotation",
            r#"--log-rotation-config-json={"maxsize": 1, "compress": true}"#,
        ])
        .build();
    cluster.member(0).start();
    wait_until("the new file says that it is ready", async || {
        let log = std::fs::read_to_string(&path).unwrap_or_default();
        log.starts_with('{') && log.contains("ready to serve")
    })
    .await;
    eventually("only a compressed old file", WAIT_TIMEOUT, async || {
        let names = std::fs::read_dir(dir.path()).expect("a folder");
        let mut old = names
            .map(|entry| entry.expect("an entry").file_name())
            .map(|name| name.to_string_lossy().into_owned())
            .filter(|name| name != "etcd.log");
        let (old, more) = (old.next()?, old.next());
        let is_compressed = old.starts_with("etcd-20") && old.ends_with(".log.gz");
        (is_compressed && more.is_none()).then_some(())
    })
    .await;
    cluster.member(0).terminate().await;
}

/// A configuration file for a single member.
fn configuration(ports: &mut Ports, dir: &Path, more: &str) -> String {
    let [client, peer] =
        [ports.take(), ports.take()].map(|port| format!("http://127.0.0.1:{port}"));
    format!(
        "name: m0\ndata-dir: {}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         listen-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n{more}",
        dir.join("data").display()
    )
}

fn server(arguments: &[&str]) -> Command {
    let mut command = launch::command(ferrite_program("etcd"));
    command.args(arguments).stdout(Stdio::null());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reopens_the_log_file_and_reloads_the_level() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let ports = &mut Ports::default();
    let (file, log) = (dir.path().join("etcd.yml"), dir.path().join("etcd.log"));
    let logged = format!("log-outputs: ['{}']\n", log.display());
    let settings = configuration(ports, dir.path(), &logged);
    std::fs::write(&file, format!("{settings}log-level: info\n")).expect("a file");
    let child = server(&[&format!("--config-file={}", file.display())])
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    let child = Process(child);
    let says = async |text: &str| {
        wait_until(text, async || {
            let text_so_far = std::fs::read_to_string(&log).unwrap_or_default();
            text_so_far.contains(text)
        })
        .await;
    };
    says("ready to serve client requests").await;
    let old = dir.path().join("etcd.log.1");
    std::fs::rename(&log, &old).expect("renamed");
    std::fs::write(&file, format!("{settings}log-level: error\n")).expect("a file");
    child.signal(libc::SIGHUP).expect("it runs");
    says("changed the log level").await;
    let first = std::fs::read_to_string(&log).expect("a new file");
    std::fs::write(&file, format!("{settings}log-level: loud\n")).expect("a file");
    child.signal(libc::SIGHUP).expect("it runs");
    std::fs::write(&file, format!("{settings}log-level: debug\n")).expect("a file");
    // Signals that arrive while one is handled may count as one.
    wait_until("the level is debug", async || {
        child.signal(libc::SIGHUP).expect("it runs");
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        text.contains("\"to\":\"debug\"")
    })
    .await;
    assert!(first.contains("\"to\":\"error\""), "{first}");
    let after = std::fs::read_to_string(&old).expect("the old file");
    assert!(!after.contains("changed the log level"), "{after}");
}

/// SIGHUP makes the server read its configuration again, if it has a file. Closing the terminal does not end the
/// server.
#[tokio::test(flavor = "multi_thread")]
async fn sighup_does_not_stop_the_member() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    member.signal(libc::SIGHUP);
    wait_until("the signal is noted", async || {
        member.log_contains("received SIGHUP")
    })
    .await;
    calls::status(&cluster.client(0)).await;
}

/// A pipe holds 64 KiB. Further lines wait, but the server does not.
#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_log_output_does_not_block_requests() {
    let _turn = beside_others().await;
    let dir = tempfile::tempdir().expect("a folder");
    let ports = &mut Ports::default();
    let file = dir.path().join("etcd.yml");
    // Every request is slow, and its log line is long.
    let settings = configuration(ports, dir.path(), "warning-unary-request-duration: 1ns\n");
    std::fs::write(&file, &settings).expect("a file");
    let endpoint = settings
        .lines()
        .find_map(|line| line.strip_prefix("listen-client-urls: "))
        .expect("a URL");
    let mut child = server(&[&format!("--config-file={}", file.display())])
        .stderr(Stdio::piped())
        // The process gets its own process group, with no other process of this test.
        .process_group(0)
        .spawn()
        .map(Process)
        .expect("it starts");
    let mut unread = child.stderr.take().expect("a pipe");
    let client = Client::new(Config::new([endpoint])).expect("a client");
    eventually("it serves", WAIT_TIMEOUT, async || {
        calls::try_status(&client).await.ok()
    })
    .await;
    let filled = std::time::Instant::now();
    let mut puts = 0;
    // A hundred lines of a kind per second fill the pipe in a few seconds.
    while filled.elapsed() < std::time::Duration::from_secs(5) || puts < 100 {
        put(&client, &format!("{puts}-{}", "k".repeat(400)), "v").await;
        puts += 1;
    }
    let seconds = filled.elapsed().as_secs() as usize + 2;
    child.signal(libc::SIGTERM).expect("it runs");
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        unread.read_to_string(&mut text).map(|_| text)
    });
    let child = std::sync::Mutex::new(child);
    let status = eventually("it ends", WAIT_TIMEOUT, async || {
        let mut child = child.lock().expect("nobody panics with it");
        child.try_wait().expect("a child")
    })
    .await;
    assert!(status.code().is_none(), "{status}");
    let text = reader.join().expect("a reader").expect("text");
    assert!(text.len() > 16 << 10, "only {} bytes", text.len());
    // The sampling writes the first hundred lines of a kind in each second, then one of every hundred.
    let stats = text.matches("request stats").count();
    assert!(
        stats <= 100 * seconds + puts / 100,
        "{stats} lines of {puts} puts"
    );
    lines(&text);
}

/// `script` gives the server a terminal.
#[test]
fn a_terminal_gets_json_unless_the_format_is_console() {
    let etcd = ferrite_program("etcd");
    let shown = |environment: &str, flags: &str| {
        // An invalid flag makes the server log a warning and exit before it opens a port or a file.
        let line = format!(
            "env TERM=xterm {environment} '{}' --election-timeout=1 {flags}",
            etcd.display()
        );
        let outcome = run(
            Path::new("script"),
            &["-qec", &line, "/dev/null"],
            WAIT_TIMEOUT,
        );
        assert_eq!(outcome.code(), Some(1), "{}", outcome.text());
        outcome.stdout
    };
    let readable = shown("", "--log-format=console");
    assert!(
        readable.contains("\u{1b}[33mWARN \u{1b}[0m failed to verify flags "),
        "{readable}"
    );
    assert!(!readable.contains("{\"level\""), "{readable}");
    let plain = shown("NO_COLOR=1", "--log-format=console");
    assert!(
        plain.contains(" WARN  failed to verify flags error=\""),
        "{plain}"
    );
    assert!(!plain.contains('\u{1b}'), "{plain}");
    // With an invalid level, the configured log cannot start.
    for flags in ["", "--log-format=json", "--log-level=loud"] {
        let json = shown("", flags);
        assert!(!lines(&json).is_empty(), "{flags}");
    }
    let gateway = format!("'{}' gateway start --endpoints=no-port", etcd.display());
    let arguments = ["-qec", &gateway, "/dev/null"];
    let json = run(Path::new("script"), &arguments, WAIT_TIMEOUT).stdout;
    assert!(json.starts_with("{\"level\":\"info\","), "{json}");
}
