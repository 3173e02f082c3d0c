//! Settings that would do something else than they say.

use ferrite_testkit::{ServerKind, run_ferrite};

use crate::beside_others;
use crate::support::machine::{Machine, words};

const READY: &str = "ready to serve client requests";

#[tokio::test]
async fn a_value_that_cannot_do_what_it_says_refuses_the_start() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    for (text, message) in [
        (
            "quota-backend-bytes: 1\nQuota-Backend-Bytes: 2",
            "the key Quota-Backend-Bytes in etcd.yml:7 replaces an earlier one",
        ),
        (
            "client-transport-security: {client-cert-auth: true}\nclient-transport-security:",
            "the key client-transport-security in etcd.yml:7 replaces an earlier one",
        ),
        ("---\nname: a", "the key name in etcd.yml:7 sets nothing"),
        (
            "grpc-keepalive-timeout: 20",
            "etcd.yml:6 means 20 nanoseconds; write a unit, as in 20s",
        ),
        (
            "discovery-config: {client: {dial-timeout: 2000}}",
            "means 2000 nanoseconds",
        ),
    ] {
        machine.write_file("http", text);
        let file = words("--config-file=etcd.yml");
        machine.refuses(&file, &[], message).await;
    }
    let line = "--auto-compaction-mode=revision --auto-compaction-retention=1m";
    let (arguments, message) = (machine.arguments("http", line), "1m is a time");
    machine.refuses(&arguments, &[], message).await;
    let arguments = machine.proxy("127.0.0.1:1");
    machine
        .refuses(&arguments, &[], "start accepts no arguments")
        .await;
    machine
        .refuses(&words("gateway strat"), &[], "unknown command")
        .await;
}

#[tokio::test]
async fn the_start_names_each_setting_without_effect() {
    let _turn = beside_others().await;
    let machine = Machine::new();
    let text =
        "name: a\nname: a\ngrpc-keepalive-timeout: 20000000000\nauto-compaction-mode: revision";
    machine.write_file("http", text);
    let arguments = words("--config-file=etcd.yml --name=a --max-wals=9");
    let variables = [("ETCD_QUOTA_BACKEND_BYTES", "9000000000")];
    let start = machine.start(ServerKind::Ferrite, &arguments, &variables, READY);
    let log = start.await.log();
    for warning in [
        "--max-wals has no effect beside --config-file",
        "ETCD_QUOTA_BACKEND_BYTES has no effect beside --config-file",
        "auto-compaction-mode has no effect without auto-compaction-retention",
    ] {
        assert!(log.contains(warning), "{warning}: {log}");
    }
    assert_eq!(log.matches("has no effect").count(), 3, "{log}");
}

#[tokio::test]
async fn a_member_that_was_restored_without_urls_takes_those_of_its_flags() {
    let _turn = beside_others().await;
    let (machine, newcomer) = (Machine::new(), Machine::new());
    let tool = |program: &str, line: &str| {
        let outcome = run_ferrite(program, &words(line));
        assert_eq!(outcome.code(), Some(0), "{line}: {outcome:?}");
        outcome.stdout
    };
    let at = |it: &Machine, line: &str| {
        let limit = "--command-timeout=30s";
        tool(
            "etcdctl",
            &format!("--endpoints={} {limit} {line}", it.client),
        )
    };
    let (snapshot, data) = (machine.pki.path("snapshot"), machine.pki.path("data"));
    let arguments = machine.arguments("http", "--name=a");
    let member = machine
        .start(ServerKind::Ferrite, &arguments, &[], READY)
        .await;
    at(&machine, "put k saved");
    at(&machine, &format!("snapshot save {snapshot}"));
    drop(member);
    std::fs::remove_dir_all(&data).expect("no data");
    tool(
        "etcdutl",
        &format!("snapshot restore {snapshot} --data-dir {data}"),
    );

    let _member = machine
        .start(ServerKind::Ferrite, &arguments, &[], READY)
        .await;
    let (own, other) = (&machine.peer, &newcomer.peer);
    let listed = at(&machine, "member list");
    assert!(listed.contains(&format!("a, http://{own},")), "{listed}");
    at(
        &machine,
        &format!("member add b --peer-urls=http://{other}"),
    );
    let arguments = newcomer.arguments(
        "http",
        &format!("--name=b --initial-cluster-state=existing --initial-cluster=a=http://{own},b=http://{other}"),
    );
    let _other = newcomer
        .start(ServerKind::Ferrite, &arguments, &[], READY)
        .await;
    assert_eq!(at(&newcomer, "get k"), "k\nsaved\n");
}
