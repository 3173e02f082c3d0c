//! `cluster init`, `cluster resize`, `member leave` and `member admit`, and what `top` shows of them.

use ferrite_testkit::{CertParams, Cluster, Pki, ServerKind};
use serde_json::{Value, json};

use crate::common::{Run, cluster_of, eventually, ferrite_etcdctl, free_port, run};

fn etcdctl(env: &[(&str, &str)], endpoints: &str, line: &str) -> Run {
    let args: Vec<_> = ["--endpoints", endpoints]
        .into_iter()
        .chain(line.split(' '))
        .collect();
    run(&ferrite_etcdctl(), env, &args, b"")
}

#[track_caller]
fn prints(run: Run, part: &str) {
    assert!(run.code == Some(0) && run.stdout.contains(part), "{run:?}");
}

#[track_caller]
fn fails(run: Run, part: &str) {
    assert!(run.code == Some(1) && run.stderr.contains(part), "{run:?}");
}

fn start(cluster: &Cluster, index: usize, flags: &[String]) {
    let join = format!("--join={}", cluster.member(0).peer_url());
    cluster
        .member(index)
        .start_once_with(&[flags, &[join]].concat());
}

#[test]
fn a_cluster_is_formed_and_changed_with_client_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path(), "ca");
    let files = pki.issue("member", &CertParams::hosts(&["127.0.0.1"]));
    let ca = pki.ca();
    let cluster = Cluster::builder()
        .kinds(&[ServerKind::Ferrite; 2])
        .encrypted_clients(pki.client(None))
        .build();
    let flags = [
        "--cluster-size=2".to_owned(),
        "--client-cert-auth".to_owned(),
        format!("--cert-file={}", files.cert),
        format!("--key-file={}", files.key),
        format!("--trusted-ca-file={ca}"),
    ];
    let env = [
        ("ETCDCTL_CACERT", &ca[..]),
        ("ETCDCTL_CERT", &files.cert),
        ("ETCDCTL_KEY", &files.key),
    ];
    let (first, second) = (cluster.member(0).endpoint(), cluster.member(1));
    let ctl = |line: &str| etcdctl(&env, first, line);
    let top = || ctl("top --once --interval=100ms --rows=0 --dial-timeout=500ms").stdout;

    start(&cluster, 0, &flags);
    fails(
        etcdctl(&env[..1], first, "cluster init"),
        "asks for a client certificate",
    );
    eventually("top shows the wait", || top().contains("WAITS (init)"));
    fails(
        ctl("cluster init --command-timeout=2s"),
        "\nError: no cluster was formed in time",
    );
    let endpoints = format!("127.0.0.1:{},{first}", free_port());
    start(&cluster, 1, &flags);
    prints(etcdctl(&env, &endpoints, "cluster init"), second.name());
    prints(ctl("cluster init"), "; nothing was changed\n");
    prints(ctl("cluster init -w json"), "\"formed\":false");

    prints(ctl("cluster resize 4"), "prefer an odd size");
    prints(
        ctl("cluster resize 1"),
        "Voters: 2, size: 1. The size removes no voter",
    );
    fails(ctl("member leave unknown"), "unknown");
    // The member that leaves takes the order itself.
    let leave = format!("member leave {} -w json", second.name());
    prints(
        etcdctl(&env, second.endpoint(), &leave),
        "\"size\":1,\"voters\":1}",
    );
    eventually("it has left", || top().contains("outside (left)"));
    fails(
        etcdctl(&env, second.endpoint(), "cluster init"),
        " refuses: ",
    );
    prints(
        ctl(&format!("member admit {}", second.name())),
        "waits as a spare",
    );
    eventually("it is a spare, which is no problem", || {
        let shown = top();
        shown.contains("   size 1\n")
            && shown.contains("outside (spare)")
            && !shown.contains("Note: ")
    });
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn orders_skip_etcd_need_the_role_root_and_are_audited() {
    const ORDERS: [&str; 3] = ["cluster resize 3", "member leave a", "member admit b"];

    let ferrite = Cluster::builder().kinds(&[ServerKind::Ferrite]).build();
    let log = ferrite.scratch().join("audit.log");
    let flags = [
        "--cluster-size=1".to_owned(),
        "--bcrypt-cost=4".to_owned(),
        format!("--audit-log={}", log.display()),
    ];
    start(&ferrite, 0, &flags);
    let etcd = cluster_of(ServerKind::Etcd, 1, &[]);
    let (etcd, own) = (etcd.member(0).address(), ferrite.member(0).endpoint());
    fails(
        etcdctl(&[], etcd, "cluster init"),
        "does not know this command",
    );
    fails(
        etcdctl(&[], etcd, ORDERS[0]),
        "no endpoint knows this command",
    );
    let mixed = format!("{etcd},{etcd},{etcd},{own}");
    prints(etcdctl(&[], &mixed, "cluster init"), " formed with ");
    prints(etcdctl(&[], &mixed, "cluster resize 1"), " resized to 1\n");

    let ctl = |line: &str| etcdctl(&[], own, line);
    for line in ["user add root:r", "user add app:a", "auth enable"] {
        prints(ctl(line), "");
    }
    for order in ORDERS {
        fails(ctl(order), "user name is empty");
        fails(ctl(&format!("{order} --user=app:a")), "permission denied");
    }
    prints(ctl("cluster resize 5 --user=root:r"), "Voters: 1, size: 5.");
    for wanted in [
        json!(["app", "Leave", "PermissionDenied", "a", null]),
        json!(["app", "Admit", "PermissionDenied", "b", null]),
        json!(["root", "Resize", "OK", null, 5]),
    ] {
        eventually(&wanted.to_string(), || {
            let text = std::fs::read_to_string(&log).unwrap();
            let mut lines = text.lines().flat_map(serde_json::from_str::<Value>);
            lines.any(|line| {
                json!(["user", "method", "result", "name", "voters"].map(|field| &line[field]))
                    == wanted
            })
        });
    }
}

#[test]
fn bad_arguments_and_formats_are_refused_before_an_order() {
    let endpoint = format!("127.0.0.1:{}", free_port());
    for (line, code) in [
        ("cluster init 3", 128),
        ("cluster resize", 128),
        ("cluster resize 0", 128),
        ("cluster resize three", 128),
        ("member leave", 128),
        ("member admit a b", 128),
        ("member leave a -w table", 4),
        ("cluster init -w fields", 4),
    ] {
        let run = etcdctl(&[("ETCDCTL_API", "2")], &endpoint, line);
        assert_eq!(run.code, Some(code), "{line}: {run:?}");
    }
}
