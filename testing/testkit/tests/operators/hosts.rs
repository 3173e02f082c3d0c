//! The alert rules and the units of backups, on hosts where pods and members come and go.

use std::path::Path;
use std::process::Command;

use ferrite_testkit::{Cluster, Ports, WAIT_TIMEOUT, run};

use crate::container::output;
use crate::programs;

const HERE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/operators");
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy");

#[test]
#[ignore = "needs FERRITE_PROMTOOL"]
fn alerts_follow_labels_that_change() {
    let promtool = std::env::var_os("FERRITE_PROMTOOL").expect("this test needs FERRITE_PROMTOOL");
    output(
        Command::new(promtool)
            .args(["test", "rules", "alert_tests.yml"])
            .current_dir(HERE),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_snapshot_unit_chooses_a_member_or_fails() {
    let unit = std::fs::read_to_string(format!("{DEPLOY}/systemd/etcd-backup.service"));
    assert!(unit.expect("a unit").contains("\nTimeoutStartSec=5h\n"));
    let cluster = Cluster::builder().members(1).start().await;
    let mut ports = Ports::default();
    let gone = format!("http://127.0.0.1:{}", ports.take());
    let start_unit = |endpoints: &str| {
        let root = tempfile::tempdir().expect("a directory");
        let defaults = root.path().join("etc/default");
        std::fs::create_dir_all(&defaults).expect("a directory");
        let settings = format!("ETCDCTL_ENDPOINTS={endpoints}\nSNAPSHOT_WAIT_SECONDS=0\n");
        std::fs::write(defaults.join("etcd-backup"), settings).expect("a file");
        // Unlike `run`, `timeout` also ends the children of the script.
        let arguments = [
            &format!("ROOT={}", root.path().display()),
            &format!("UNITS={DEPLOY}/systemd"),
            &format!("PATH={}:/usr/bin:/bin", programs().display()),
            "timeout",
            "25",
            "bash",
            &format!("{HERE}/machines/systemctl"),
            "start",
            "etcd-backup",
        ];
        let ended = run(Path::new("env"), &arguments, WAIT_TIMEOUT);
        let saved = std::fs::read_dir(root.path().join("var/lib/etcd-backup"));
        (
            ended.code(),
            saved.expect("a directory").count(),
            ended.text(),
        )
    };
    std::thread::scope(|scope| {
        let failing = scope.spawn(|| start_unit(&gone));
        let (code, files, said) = start_unit(&format!("{gone},{}", cluster.member(0).endpoint()));
        assert_eq!((code, files), (Some(0), 1), "{said}");
        let (code, files, said) = failing.join().expect("it ends");
        assert_eq!((code, files), (Some(1), 0), "{said}");
        assert!(said.contains("no member answers"), "{said}");
    });
}

/// The start of a member ends only when the member serves, and systemd starts no unit that is ordered after it until then.
#[test]
fn backups_do_not_wait_for_the_start_of_the_local_member() {
    for name in ["etcd-backup.service", "etcd-backup-run.service"] {
        let unit = std::fs::read_to_string(format!("{DEPLOY}/systemd/{name}")).expect("a unit");
        let after: Vec<&str> = unit.lines().filter(|it| it.starts_with("After=")).collect();
        assert_eq!(after, ["After=network-online.target"], "{name}");
    }
}
