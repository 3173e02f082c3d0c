//! The alert rules, the snapshot unit and the package's script, on hosts where pods, members and packages come and go.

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

#[test]
#[ignore = "needs dpkg-deb"]
fn the_installation_warns_while_a_purge_would_delete_the_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let status = "Package: etcd-server\nStatus: deinstall ok config-files\nVersion: 3.4\nArchitecture: all\n";
    std::fs::write(dir.path().join("status"), status).expect("a file");
    std::fs::create_dir(dir.path().join("info")).expect("a directory");
    let postrm = dir.path().join("info/etcd-server.postrm");
    std::fs::write(&postrm, "\trm -rf /var/lib/etcd || true\n").expect("a file");
    // The script must change nothing on this machine.
    let stubs = ["getent", "adduser", "mkdir", "chown", "chmod", "systemctl"];
    let stubs = stubs.map(|name| format!("{name}() {{ :; }}; ")).concat();
    let install = || {
        let mut shell = Command::new("sh");
        shell.args([
            "-c",
            &format!("{stubs}. ./debian/postinst 2>&1"),
            "sh",
            "configure",
        ]);
        output(shell.current_dir(DEPLOY).env("DPKG_ADMINDIR", dir.path()))
    };
    let said = install();
    assert!(said.contains("etcd-server DELETES /var/lib/etcd"), "{said}");
    assert!(said.contains(&format!("rm {}", postrm.display())), "{said}");
    std::fs::remove_file(&postrm).expect("it is there");
    assert!(!install().contains("WARNING"));
}
