//! `--discovery-srv` finds the members through SRV records, here from the test's own DNS server.

use ferrite_testkit::{NameServer, ServerKind};

use crate::common::{cluster_of, ferrite_etcdctl, free_port, run, without_causes};

fn ctl(server: &NameServer, args: &[&str]) -> crate::common::Run {
    run(
        &ferrite_etcdctl(),
        &[("FERRITE_DNS", server.address())],
        args,
        b"",
    )
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn members_are_found_by_srv_records() {
    found_by(ServerKind::Ferrite);
}

fn found_by(etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &[]);
    let port = cluster.member(0).address().rsplit(':').next().unwrap();
    let port: u16 = port.parse().unwrap();
    for cut in [false, true] {
        let server = NameServer::start(
            &[
                ("_etcd-client._tcp.a.test.", &[("localhost", port)]),
                (
                    "_etcd-client-blue._tcp.a.test.",
                    &[("localhost", free_port()), ("localhost", port)],
                ),
            ],
            cut,
        );
        let put = ctl(&server, &["--discovery-srv=a.test", "put", "k", "v"]);
        assert_eq!((put.code, &put.stdout[..]), (Some(0), "OK\n"), "{put:?}");
        // One of two members is down; the service name finds the other.
        let blue = ["-d", "a.test", "--discovery-srv-name=blue", "get", "k"];
        assert_eq!(ctl(&server, &blue).stdout, "k\nv\n");
        let cluster = ["-d", "a.test", "endpoint", "health", "--cluster"];
        let health = ctl(&server, &cluster);
        assert!(health.stdout.contains("is healthy"), "{health:?}");
        let run = run(
            &ferrite_etcdctl(),
            &[("FERRITE_DNS", server.address()), ("ETCDCTL_API", "2")],
            &["--discovery-srv", "a.test", "member", "list"],
            b"",
        );
        assert!(run.stdout.contains("isLeader=true"), "{run:?}");
    }
}

#[test]
fn missing_srv_records_are_reported() {
    let server = NameServer::start(&[("_etcd-client._tcp.a.test.", &[("localhost", 1)])], false);
    let none = ctl(&server, &["-d", "b.test", "get", "k"]);
    let lookup = |service: &str| {
        format!(
            "lookup _{service}._tcp.b.test on {}: no such host",
            server.address()
        )
    };
    assert_eq!(
        (none.code, none.stderr),
        (
            Some(1),
            format!(
                "Error: dns lookup errors: {} and {}\n",
                lookup("etcd-client-ssl"),
                lookup("etcd-client")
            )
        )
    );
    // As in etcd, this is an error even for commands that do not use the result.
    let health = ctl(&server, &["-d", "b.test", "endpoint", "health"]);
    assert_eq!(health.code, Some(1));
    assert!(
        health.stderr.starts_with("Error: dns lookup errors: "),
        "{health:?}"
    );
    // Without `--insecure-discovery` only members with TLS count, and there are none. So `--endpoints` is used.
    let left = free_port();
    let endpoint = format!("127.0.0.1:{left}");
    let strict = ctl(
        &server,
        &[
            "-d",
            "a.test",
            "--insecure-discovery=false",
            "--command-timeout=300ms",
            "--endpoints",
            &endpoint,
            "get",
            "k",
        ],
    );
    assert_eq!(
        (strict.code, &without_causes(&strict.stderr)[..]),
        (
            Some(1),
            "ignoring discovered insecure endpoint \"http://localhost.:1\"\nError: context deadline exceeded\n"
        )
    );
    assert!(strict.logs.contains(&endpoint), "{strict:?}");
}
