//! Client libraries accept the certificate of a member with a cluster secret, and log in with the files of
//! `etcdctl cert issue`.

use std::fs;
use std::path::{Path, PathBuf};

use ferrite_testkit::{Cluster, Outcome, run, run_ferrite};

use crate::{LIMIT, Script, client, converse, python};

/// The name of the scenario in each client, and the only prefix that its user may write.
const SCENARIO: &str = "issued_user";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/go-client"]
async fn the_go_client_acts_as_the_issued_user() {
    program_passes("go-client").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/jetcd-client"]
async fn jetcd_acts_as_the_issued_user() {
    program_passes("jetcd-client").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/with-etcd-client"]
async fn the_rust_etcd_client_acts_as_the_issued_user() {
    let script = Script {
        program: client("with-etcd-client"),
        arguments: Vec::new(),
        variables: Vec::new(),
        areas: &[SCENARIO],
    };
    script_passes(script, "app").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/etcd3"]
async fn python_etcd3_acts_as_the_issued_user() {
    let script = Script {
        variables: vec![
            ("PYTHONPATH", client("etcd3")),
            ("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python".into()),
        ],
        ..python("with_etcd3.py", &[SCENARIO])
    };
    script_passes(script, "app").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs FERRITE_CLIENTS_DIR/etcd3gw"]
async fn python_etcd3gw_and_the_strict_context_accept_a_certificate_without_a_user() {
    let script = Script {
        variables: vec![("PYTHONPATH", client("etcd3gw"))],
        ..python("with_etcd3gw.py", &["strict_context", SCENARIO])
    };
    script_passes(script, "app --no-user").await;
}

async fn program_passes(name: &str) {
    let (cluster, dirs) = start("app").await;
    for dir in dirs {
        let dir = dir.display();
        let arguments = [
            format!("-only={SCENARIO}"),
            format!("-endpoints={}", cluster.member(0).address()),
            format!("-cacert={dir}/ca.crt"),
            format!("-cert={dir}/tls.crt"),
            format!("-key={dir}/tls.key"),
        ];
        let outcome = run(&client(name), &arguments, LIMIT);
        let passed = outcome.stdout.starts_with(&format!("ok {SCENARIO}"));
        assert!(passed, "{dir}: {}", outcome.text());
    }
}

async fn script_passes(mut script: Script, issue: &str) {
    let (cluster, dirs) = start(issue).await;
    for dir in dirs {
        script.variables.push(("CERTIFICATES", dir.clone()));
        let talk = converse(&script, &cluster, script.areas, Path::new("etcdutl"));
        let done = tokio::time::timeout(LIMIT, talk).await;
        if let Err(why) = done.expect("the script ends") {
            panic!("{}: {why}", dir.display());
        }
        script.variables.pop();
    }
}

/// Starts a member with the user `app`, and runs `cert issue` with these words. Returns two directories of files:
/// the usual ones, and those of a rotation, in which the second of two CAs has signed the member's certificate.
async fn start(issue: &str) -> (Cluster, [PathBuf; 2]) {
    let builder = Cluster::builder().members(1).cluster_secret();
    let cluster = builder.extra_args(&["--bcrypt-cost=4"]).start().await;
    let secret = cluster.secret_file();
    for line in [
        "user add root --no-password",
        "auth enable",
        "role add app",
        &format!("role grant-permission app --prefix=true readwrite {SCENARIO}"),
        "user add app:secret",
        "user grant-role app app",
    ] {
        succeeds(&etcdctl(&cluster, secret, line));
    }
    let issue_into = |name: &str, secret: &Path| {
        let dir = cluster.scratch().join(name);
        let line = format!("cert issue {issue} --dir={}", dir.display());
        succeeds(&etcdctl(&cluster, secret, &line));
        dir
    };
    let usual = issue_into("usual", secret);

    let old = fs::read_to_string(secret).expect("the secret");
    let new = run_ferrite("etcdctl", &["cluster", "secret"]).stdout;
    let (old, new) = (old.trim(), new.trim());
    let swapped = cluster.scratch().join("swapped.secret");
    fs::write(&swapped, format!("{new}\n{old}\n")).expect("a file");
    fs::write(secret, format!("{old}\n{new}\n")).expect("a file");
    let rotation = issue_into("rotation", &swapped);
    (cluster, [usual, rotation])
}

/// Runs `etcdctl` with the secret in a file.
pub fn etcdctl(cluster: &Cluster, secret: &Path, words: &str) -> Outcome {
    let mut arguments = vec![
        format!("--endpoints={}", cluster.endpoints().join(",")),
        format!("--cluster-secret-file={}", secret.display()),
    ];
    arguments.extend(words.split(' ').map(str::to_owned));
    run_ferrite("etcdctl", &arguments)
}

#[track_caller]
pub fn succeeds(outcome: &Outcome) {
    assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
}
