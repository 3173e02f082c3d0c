//! No program prints a password, a token or a key, wherever the user has put it.

use ferrite_testkit::tls::secret;
use ferrite_testkit::{Cluster, Ports, WAIT_TIMEOUT, ferrite_program, launch};

use super::auth::{CHEAP, switch_on, token};
use crate::beside_others;
use crate::support::wire;

const PASSWORD: &str = "hunter2";

#[tokio::test(flavor = "multi_thread")]
async fn a_member_shows_no_password_and_no_token() {
    let _turn = beside_others().await;
    let mut ports = Ports::default();
    let collector = format!(
        "--distributed-tracing-address=http://u:hunter2@127.0.0.1:{}",
        ports.take()
    );
    let cluster = Cluster::builder()
        .extra_args(&[CHEAP, "--log-level=debug", "--warning-apply-duration=1ns"])
        .extra_args(&[
            "--discovery-password",
            PASSWORD,
            "-discovery-password=hunter2",
        ])
        .extra_args(&["--enable-distributed-tracing", &collector])
        .variable("ETCD_DISCOVERY_USER", "u:hunter2")
        .variable("ETCD_ROOT_PASS", PASSWORD)
        .variable(
            "OTEL_EXPORTER_OTLP_HEADERS",
            "Authorization: Basic hunter2=",
        )
        .start()
        .await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    switch_on(&client).await;
    let token = token(&client, "root", "rootpw").await.expect("a token");
    let (random, _) = token.split_once('.').expect("a simple token");
    member.await_log("authenticate:<name:root").await;
    for output in [
        wire::get(member.endpoint(), "/debug/vars").await.body,
        wire::get(member.endpoint(), "/debug/pprof/cmdline")
            .await
            .body,
        member.log(),
    ] {
        assert!(output.contains("-discovery-password=***"), "{output}");
        for secret in [PASSWORD, "rootpw", random] {
            assert!(!output.contains(secret), "{secret}: {output}");
        }
    }
}

/// Returns the output of a command that fails. Words of the form `NAME=value` before the program are variables.
fn output_of(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let at = words
        .iter()
        .position(|word| word.starts_with("etcd"))
        .expect("a program");
    let dir = tempfile::tempdir().expect("a directory");
    let mut command = launch::command(ferrite_program(words[at]));
    command.envs(words[..at].iter().filter_map(|word| word.split_once('=')));
    command
        .env("XDG_CONFIG_HOME", dir.path())
        .current_dir(dir.path());
    let outcome = launch::run(command.args(&words[at + 1..]), WAIT_TIMEOUT).expect("it starts");
    assert!(
        outcome.code().is_some_and(|code| code != 0),
        "{line}: {outcome:?}"
    );
    outcome.text()
}

#[test]
fn a_cluster_secret_in_the_wrong_place_is_not_printed() {
    let (secret, mut ports) = (secret::generate().expect("a secret"), Ports::default());
    let [client, peer] = [(); 2].map(|()| format!("https://127.0.0.1:{}", ports.take()));
    let etcd = format!(
        "etcd --listen-client-urls={client} --advertise-client-urls={client} \
         --listen-peer-urls={peer} --initial-advertise-peer-urls={peer}"
    );
    for (line, expected) in [
        (
            format!("{etcd} --cluster-secret-file={secret}"),
            "contains a cluster secret",
        ),
        (
            format!("{etcd} --initial-cluster-token {secret}"),
            "contains a cluster secret",
        ),
        (
            format!("ETCD_NAME={secret} {etcd}"),
            "contains a cluster secret",
        ),
        (format!("{etcd} --max-wals={secret}"), "FERRITE1-***"),
        (format!("{etcd} {secret}"), "FERRITE1-***"),
        (
            format!("ETCD_CONFIG_FILE={secret} {etcd}"),
            "contains a cluster secret",
        ),
        (
            format!("ETCD_CLUSTER_SECRET={secret} {etcd}"),
            "ETCD_CLUSTER_SECRET contains a cluster secret",
        ),
        (
            format!("etcdctl --endpoints={client} --debug --cacert={secret} get k"),
            "FERRITE1-***",
        ),
        (
            format!("etcdctl context add a --cluster-secret-file={secret}"),
            "contains a cluster secret",
        ),
        (format!("etcdutl snapshot status {secret}"), "FERRITE1-***"),
    ] {
        let output = output_of(&line);
        assert!(output.contains(expected), "{line}: {output}");
        assert!(!output.contains(&secret[9..40]), "{line}: {output}");
    }
}

#[test]
fn etcdctl_prints_no_password() {
    let mut ports = Ports::default();
    let url = format!("http://u:hunter2@127.0.0.1:{}", ports.take());
    let ctl =
        format!("etcdctl --endpoints={url} --debug --dial-timeout=50ms --command-timeout=50ms");
    for line in [
        format!("{ctl} --user=root:hunter2 get k"),
        format!("{ctl} --user=root --password=hunter2 get k"),
        format!("{ctl} --auth-jwt-token=hunter2 get k"),
        format!("{ctl} -password=hunter2 get k"),
        format!("ETCDCTL_PASS=hunter2 {ctl} endpoint health -w json"),
    ] {
        let output = output_of(&line);
        assert!(
            !output.is_empty() && !output.contains(PASSWORD),
            "{line}: {output}"
        );
    }
}
