//! What a program inherits from its parent: non-blocking streams, and arguments and variables with any bytes.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use ferrite_testkit::{Cluster, Process, ServerKind, WAIT_TIMEOUT, eventually, ferrite_program};

use crate::{beside_others, http_get, put};

/// Returns the test's end of a stream with the smallest buffers, and the non-blocking end for a child.
fn stream() -> (UnixStream, Stdio) {
    let (own, other) = UnixStream::pair().expect("sockets");
    for end in [&own, &other] {
        let end = socket2::SockRef::from(end);
        end.set_send_buffer_size(1).expect("a size");
    }
    own.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a limit");
    other.set_nonblocking(true).expect("a mode");
    (own, OwnedFd::from(other).into())
}

fn server(cluster: &Cluster) -> Command {
    let words = cluster.member(0).command(ServerKind::Ferrite);
    let mut command = Command::new(&words[0]);
    let log = std::fs::File::create(cluster.scratch().join("stderr"));
    command.args(&words[1..]).stderr(log.expect("a file"));
    command
}

async fn wait_for_stderr(cluster: &Cluster, text: &str) {
    eventually(text, WAIT_TIMEOUT, async || {
        let log = std::fs::read_to_string(cluster.scratch().join("stderr")).ok()?;
        log.contains(text).then_some(())
    })
    .await;
}

/// Runs a program whose three streams are non-blocking, and returns its standard output and standard error.
fn exchange(program: &str, arguments: &[&str], input: &[u8]) -> [Vec<u8>; 2] {
    let [(mut writer, stdin), (out, stdout), (err, stderr)] = [stream(), stream(), stream()];
    let child = Command::new(ferrite_program(program))
        .args(arguments)
        .stdin(stdin)
        .stdout(stdout)
        .stderr(stderr)
        .spawn();
    let _child = Process(child.expect("it starts"));
    writer.write_all(input).expect("it reads all input");
    drop(writer);
    let readers = [out, err].map(|mut reader| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            reader.read_to_end(&mut bytes).expect("its output");
            bytes
        })
    });
    readers.map(|reader| reader.join().expect("it ends"))
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_for_non_blocking_streams() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(1).start().await;
    let at = format!("--endpoints={}", cluster.member(0).endpoint());
    let value = vec![b'v'; 1_000_000];
    assert_eq!(exchange("etcdctl", &[&at, "put", "k"], &value)[0], b"OK\n");
    let [printed, _] = exchange("etcdctl", &[&at, "get", "k"], b"");
    assert_eq!(printed.len(), value.len() + "k\n\n".len());
    let [saved, _] = exchange("etcdctl", &[&at, "snapshot", "save", "/dev/stdout"], b"");
    assert!(saved.len() > value.len() && saved.len() % 512 == 32);
    let invalid = format!("---{}", "x".repeat(100_000));
    for program in ["etcd", "etcdctl", "etcdutl"] {
        let [_, error] = exchange(program, &[&invalid], b"");
        assert!(error.len() > invalid.len(), "{program}: {}", error.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_waits_for_a_late_reader_and_reports_a_closed_one() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(1).build();
    let (reader, stdout) = stream();
    let child = server(&cluster)
        .arg("--audit-log=stdout")
        .stdout(stdout)
        .spawn();
    let _child = Process(child.expect("it starts"));
    wait_for_stderr(&cluster, "ready to serve client requests").await;
    let client = cluster.client(0);
    for number in 0..50 {
        put(&client, &format!("key-{number}"), "v").await;
    }
    let lines = BufReader::new(reader).lines().map_while(Result::ok);
    assert_eq!(
        lines.filter(|line| line.contains("key-")).take(50).count(),
        50
    );
    put(&client, "unread", "v").await;
    wait_for_stderr(&cluster, "\"key\":\"unread\"").await;
    wait_for_stderr(&cluster, "lines go to standard error").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_settings_must_be_utf_8() {
    let _turn = beside_others().await;
    let cluster = Cluster::builder().members(1).build();
    let latin = cluster.scratch().join(OsStr::from_bytes(b"caf\xe9"));
    let start = |command: &mut Command| Process(command.spawn().expect("it starts"));
    let _refused = start(server(&cluster).env("ETCD_WAL_DIR", &latin));
    wait_for_stderr(&cluster, "ETCD_WAL_DIR is not UTF-8").await;
    let _refused = start(server(&cluster).arg("--wal-dir").arg(&latin));
    wait_for_stderr(&cluster, "xE9\\\" is not UTF-8").await;
    let mut restore = Command::new(ferrite_program("etcdutl"));
    restore
        .args(["snapshot", "restore", "a.db", "--data-dir"])
        .arg(&latin);
    let said = restore.output().expect("it runs").stderr;
    assert!(String::from_utf8_lossy(&said).contains("is not UTF-8"));

    let names = [
        OsStr::new("OLDPWD"),
        OsStr::new("ETCD_UNKNOWN"),
        latin.as_os_str(),
    ];
    let _serves = start(
        server(&cluster)
            .arg0(&latin)
            .envs(names.map(|name| (name, &latin))),
    );
    wait_for_stderr(&cluster, "ready to serve client requests").await;
    put(&cluster.client(0), "k", "v").await;
    let page = http_get(cluster.member(0).endpoint(), "/debug/vars").await;
    assert!(page.contains("caf\u{fffd}"), "{page}");
}
