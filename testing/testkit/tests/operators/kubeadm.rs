//! Ferrite starts from the static pod manifests that kubeadm wrote for etcd 3.5 and 3.6, with only the image
//! changed.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use ferrite_testkit::{CertParams, Pki, Ports, Process, ferrite_program, run};

use crate::kubernetes::{LIMIT, documents, get, host, list, text, wait};

/// Starts the container's command with directories, addresses and ports of this machine, and calls the manifest's
/// probes.
fn starts(name: &str, warned: &[&str]) {
    let path = xtask::root()
        .join("testing/testkit/tests/operators/kubeadm")
        .join(name);
    let manifest = &documents(&std::fs::read_to_string(path).expect("the manifest"))[0];
    let container = &list(&manifest["spec"]["containers"])[0];
    let dir = tempfile::tempdir().expect("a temporary directory");
    let pki = Pki::new(dir.path(), "ca");
    let hosts = [host(0).to_string(), host(1).to_string()];
    let issue = |name: &str| pki.issue(name, &CertParams::hosts(&[&hosts[0], &hosts[1]]));
    let (server, peer) = (issue("server"), issue("peer"));
    let mut reserved = Ports::default();
    let mut free = || {
        std::iter::repeat_with(|| reserved.take())
            .find(|port| TcpListener::bind((host(1), *port)).is_ok())
            .expect("a free port")
    };
    let [clients, peers, metrics] = [free(), free(), free()];
    let on_this_machine = |argument: &str| {
        crate::with_ports(argument, [clients, peers, metrics])
            .replace("/var/lib/etcd", &dir.path().join("data").to_string_lossy())
            .replace("/etc/kubernetes/pki/etcd/ca.crt", &pki.ca())
            .replace("/etc/kubernetes/pki/etcd/server.crt", &server.cert)
            .replace("/etc/kubernetes/pki/etcd/server.key", &server.key)
            .replace("/etc/kubernetes/pki/etcd/peer.crt", &peer.cert)
            .replace("/etc/kubernetes/pki/etcd/peer.key", &peer.key)
            .replace("10.0.0.1", &hosts[1])
    };
    let [program, arguments @ ..] = list(&container["command"]) else {
        panic!("no command");
    };
    assert_eq!(text(program), "etcd");
    let log = dir.path().join("log");
    let child = Command::new(ferrite_program("etcd"))
        .args(
            arguments
                .iter()
                .map(|argument| on_this_machine(text(argument))),
        )
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(&log).expect("a file"))
        .spawn();
    let _pod = Process(child.expect("etcd starts"));
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let Some(request) = container.get(probe).map(|probe| &probe["httpGet"]) else {
            continue;
        };
        wait(probe, || {
            get(0, metrics, text(&request["path"])).as_deref() == Some("200")
        });
    }
    let log = std::fs::read_to_string(&log).expect("the log");
    let warnings = log
        .lines()
        .filter(|line| line.contains("this flag was removed from etcd"));
    let warnings: Vec<&str> = warnings.collect();
    assert_eq!(warnings.len(), warned.len(), "{log}");
    for (line, successor) in warnings.iter().zip(warned) {
        assert!(line.contains(successor), "{line}");
    }
    let outcome = run(
        Path::new(&ferrite_program("etcdctl")),
        &[
            &format!("--endpoints=https://{}:{clients}", hosts[1]),
            &format!("--cacert={}", pki.ca()),
            &format!("--cert={}", server.cert),
            &format!("--key={}", server.key),
            "put",
            "key",
            "value",
        ],
        LIMIT,
    );
    assert_eq!(outcome.stdout, "OK\n", "{}", outcome.text());
}

#[test]
fn the_manifest_for_etcd_3_5_starts() {
    starts(
        "etcd-3.5.yaml",
        &[
            "--feature-gates=InitialCorruptCheck=true",
            "--watch-progress-notify-interval=5s",
        ],
    );
}

#[test]
fn the_manifest_for_etcd_3_6_starts() {
    starts("etcd-3.6.yaml", &[]);
}
