//! Third-party clients, each run with the same script against three members of etcd and against three of Ferrite:
//! what passes with etcd must pass with Ferrite. The scripts are in `foreign`, beside the tests.
//! `foreign/python/conversation.py` describes the messages between a test and its script.

mod cluster_secret;
mod examples;
mod kubernetes;
mod kubernetes_objects;
mod official;
mod otel;
mod patroni;
mod suites;

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use ferrite_testkit::{Cluster, Process, ServerKind, WAIT_TIMEOUT, oracle, run};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// The time limit of a script. Each wait inside a script ends after a minute; this limit is for a script that
/// hangs.
const LIMIT: Duration = Duration::from_secs(180);

/// A client library, with the command that exercises it.
struct Script {
    program: PathBuf,
    arguments: Vec<PathBuf>,
    variables: Vec<(&'static str, PathBuf)>,
    /// The areas that it can exercise. Their order leaves the cluster usable for the next one.
    areas: &'static [&'static str],
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/with-etcd-client"]
async fn the_rust_etcd_client_works_as_with_etcd() {
    let program = client("with-etcd-client");
    let script = Script {
        program,
        arguments: Vec::new(),
        variables: Vec::new(),
        areas: &[
            "kv",
            "txn",
            "watch",
            "lease",
            "lock_service",
            "election_service",
            "maintenance",
            "defragment",
            "compaction",
            "failover",
            "members",
            "auth",
        ],
    };
    passes_on_both(&script).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/etcd3"]
async fn python_etcd3_works_as_with_etcd() {
    let library = client("etcd3");
    let script = Script {
        variables: vec![
            ("PYTHONPATH", library),
            // Independent of the native protobuf library that may be installed.
            ("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python".into()),
        ],
        ..python("with_etcd3.py", LIBRARY_AREAS)
    };
    passes_on_both(&script).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/aetcd"]
async fn python_aetcd_works_as_with_etcd() {
    let library = client("aetcd");
    let script = Script {
        variables: vec![("PYTHONPATH", library)],
        ..python("with_aetcd.py", LIBRARY_AREAS)
    };
    passes_on_both(&script).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/etcd3gw"]
async fn python_etcd3gw_works_as_with_etcd() {
    let library = client("etcd3gw");
    let areas = &["kv", "txn", "watch", "lease", "lock", "maintenance", "auth"];
    let script = Script {
        variables: vec![("PYTHONPATH", library)],
        ..python("with_etcd3gw.py", areas)
    };
    passes_on_both(&script).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR, FERRITE_CLIENTS_DIR/etcdctl"]
async fn debians_etcdctl_works_as_with_etcd() {
    let program = client("etcdctl");
    let areas = &[
        "kv",
        "txn",
        "watch",
        "lease",
        "lock",
        "election",
        "by_url",
        "maintenance",
        "defragment",
        "compaction",
        "failover",
        "members",
        "auth",
    ];
    let script = Script {
        variables: vec![("ETCDCTL", program)],
        ..python("with_etcdctl.py", areas)
    };
    passes_on_both(&script).await;
}

/// The areas of the Python libraries, whose locks use transactions and leases.
const LIBRARY_AREAS: &[&str] = &[
    "kv",
    "txn",
    "watch",
    "lease",
    "lock",
    "maintenance",
    "defragment",
    "compaction",
    "failover",
    "members",
    "auth",
];

fn python(script: &str, areas: &'static [&'static str]) -> Script {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("foreign/python");
    Script {
        program: "python3".into(),
        arguments: vec![path.join(script)],
        variables: Vec::new(),
        areas,
    }
}

/// The path of this name in the directory of clients.
fn client(name: &str) -> PathBuf {
    let dir = std::env::var_os("FERRITE_CLIENTS_DIR").map(PathBuf::from);
    let found = dir.map(|dir| dir.join(name)).filter(|path| path.exists());
    found.unwrap_or_else(|| {
        panic!("this test needs FERRITE_CLIENTS_DIR with {name} (cargo xtask clients)")
    })
}

/// Runs both at the same time, because they mostly wait for leases and elections.
async fn passes_on_both(script: &Script) {
    let tools = oracle();
    let etcdutl = tools.join("etcdutl");
    let etcd = exercise(script, ServerKind::Etcd, script.areas, &etcdutl);
    let ferrite = exercise(script, ServerKind::Ferrite, script.areas, &etcdutl);
    let (etcd, ferrite) = tokio::join!(etcd, ferrite);
    if let Err(why) = etcd {
        let ferrite =
            ferrite.map_or_else(|why| format!("fails, too: {why}"), |()| "passes".to_owned());
        panic!(
            "the script proves nothing: against etcd it fails: {why}\nagainst Ferrite it {ferrite}"
        );
    }
    if let Err(why) = ferrite {
        panic!("passes against etcd, fails against Ferrite: {why}");
    }
}

/// Runs the script against three members of a kind. An error contains the ends of the logs.
async fn exercise(
    script: &Script,
    kind: ServerKind,
    areas: &[&str],
    etcdutl: &Path,
) -> Result<(), String> {
    let cluster = Cluster::builder().kinds(&[kind; 3]).start().await;
    cluster.leader().await;
    let talk = converse(script, &cluster, areas, etcdutl);
    let done = match tokio::time::timeout(LIMIT, talk).await {
        Ok(done) => done,
        Err(_) => Err(format!("does not end within {LIMIT:?}")),
    };
    if done.is_ok() {
        cluster.hash_kv_all(0).await;
    }
    done.map_err(|why| {
        let logs = cluster.members().iter().map(|member| {
            let tail = member.log_tail(2_000);
            format!("\n--- {kind:?} m{}: end of its log\n{tail}", member.index())
        });
        format!("{why}{}", logs.collect::<String>())
    })
}

async fn converse(
    script: &Script,
    cluster: &Cluster,
    areas: &[&str],
    etcdutl: &Path,
) -> Result<(), String> {
    let errors = cluster.scratch().join("script.errors");
    let (mut child, mut lines) = start(script, cluster, areas, &errors);
    let mut done = Vec::new();
    let mut killed = None;
    while let Some(line) = lines.recv().await {
        match line.split_once(' ') {
            Some(("ok", area)) => done.push(area.to_owned()),
            Some(("do", "kill")) => {
                let leader = cluster.leader().await;
                cluster.member(leader).kill9();
                killed = Some(leader);
                child.answer();
            }
            Some(("do", "restart")) => {
                let member = cluster.member(killed.take().ok_or("nobody was killed")?);
                member.start();
                member.ready(WAIT_TIMEOUT).await;
                child.answer();
            }
            Some(("snapshot", file)) => restores(etcdutl, Path::new(file))?,
            _ => return Err(format!("the script says {line:?}")),
        }
    }
    let status = child.end();
    if status.as_deref() == Ok("exit status: 0") && done == areas {
        return Ok(());
    }
    let errors = std::fs::read_to_string(&errors).unwrap_or_default();
    let area = areas.get(done.len()).unwrap_or(&"nothing");
    Err(format!("{area} fails ({status:?}):\n{errors}"))
}

/// Checks that etcd's `etcdutl` accepts a snapshot that the client saved, including its hash.
fn restores(etcdutl: &Path, file: &Path) -> Result<(), String> {
    let into = file.with_extension("restored");
    let arguments =
        ["snapshot", "restore", &file.to_string_lossy(), "--data-dir"].map(str::to_owned);
    let into = into.to_string_lossy().into_owned();
    let outcome = run(etcdutl, &[&arguments[..], &[into]].concat(), WAIT_TIMEOUT);
    match outcome.code() {
        Some(0) => Ok(()),
        _ => Err(format!("etcdutl does not restore it: {}", outcome.text())),
    }
}

/// The running script; dropping this kills it.
struct Running {
    child: Process,
    stdin: Option<ChildStdin>,
}

impl Running {
    /// Tells the script that its request was carried out. A write to a script that has ended may fail;
    /// [`Self::end`] reports why it ended.
    fn answer(&mut self) {
        if let Some(stdin) = &mut self.stdin {
            let _ = stdin.write_all(b"done\n").and_then(|()| stdin.flush());
        }
    }

    /// The exit status of a script that has closed its output.
    fn end(&mut self) -> Result<String, String> {
        self.stdin = None;
        let status = self.child.wait().map_err(|error| error.to_string())?;
        Ok(status.to_string())
    }
}

/// Starts the script. A thread reads the lines that it prints, and ends with it.
fn start(
    script: &Script,
    cluster: &Cluster,
    areas: &[&str],
    errors: &Path,
) -> (Running, UnboundedReceiver<String>) {
    let errors = std::fs::File::create(errors).expect("a file can be made");
    let mut command = Command::new(&script.program);
    command
        .args(&script.arguments)
        .args(areas)
        .env("ENDPOINTS", cluster.endpoints().join(","))
        .env("SCRATCH", cluster.scratch())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(errors);
    for (name, value) in &script.variables {
        command.env(name, value);
    }
    let mut child = command
        .spawn()
        .map(Process)
        .unwrap_or_else(|error| panic!("{} does not start: {error}", script.program.display()));
    let output = child.stdout.take().expect("its output is piped");
    let (sender, lines) = unbounded_channel();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    let stdin = child.stdin.take();
    (Running { child, stdin }, lines)
}
