//! A backup that looks good can be restored, and one that cannot says so.

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;

use ferrite_backup::Moment;
use ferrite_proto::authpb::Permission;
use ferrite_testkit::calls::{grant, put};
use ferrite_testkit::{Cluster, Ports, WAIT_TIMEOUT, pb, wait_until};
use serde_json::Value;

use crate::restore_support::{
    CHEAP_PASSWORDS, ROOT, add_user, attach, both_kinds, enable_auth, restored,
};
use crate::tool::{Backup, one_member};

/// The response of a run to a request, with its head. It is empty if no run listens.
pub fn page(port: u16, path: &str) -> String {
    let read = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        write!(
            stream,
            "GET {path} HTTP/1.1\r\nhost: h\r\nconnection: close\r\n\r\n"
        )?;
        std::io::read_to_string(stream)
    });
    read.unwrap_or_default()
}

/// The value of `ferrite_backup_<name>`.
pub fn metric(port: u16, name: &str) -> f64 {
    let (page, name) = (page(port, "/metrics"), format!("ferrite_backup_{name} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&name));
    value.expect("the metric").parse().expect("a number")
}

/// A backup whose run serves metrics, and their port.
pub fn observed(cluster: &Cluster) -> (Backup, u16) {
    let port = Ports::take_until_exit();
    let listen = format!("--listen-metrics=127.0.0.1:{port}");
    (Backup::of(cluster).with(&[&listen]), port)
}

/// Waits for a status and a text of `/health`.
pub async fn health(port: u16, status: u16, text: &str) {
    wait_until(text, async || {
        let page = page(port, "/health");
        page.starts_with(&format!("HTTP/1.1 {status} ")) && page.contains(text)
    })
    .await;
}

/// Changes one byte of a file, in one step.
fn flip(file: &Path) {
    use std::os::unix::fs::FileExt;
    let content = fs::read(file).expect("its content");
    let middle = content.len() / 2;
    let file = fs::File::options().write(true).open(file).expect("a file");
    let written = file.write_all_at(&[content[middle] ^ 1], middle as u64);
    written.expect("a changed byte");
}

pub fn damaged(backup: &Backup) -> Vec<Value> {
    let all: Value = serde_json::from_str(&backup.ok("list", &["-w", "json"])).expect("JSON");
    all["damagedFiles"].as_array().expect("a list").clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_snapshots_are_unhealthy() {
    let (cluster, client) = one_member().await;
    let (backup, port) = observed(&cluster);
    let work = backup.scratch("work");
    let backup = backup.with(&["--work-dir", &work, "--full-every=100ms"]);
    let _running = backup.start_until("a full snapshot has failed").await;
    put(&client, "k", "v").await;
    health(port, 503, "there is no full snapshot yet").await;
    assert_eq!(metric(port, "restorable"), 0.0);
    wait_until("the age grows", async || metric(port, "age_seconds") > 1.0).await;
    fs::create_dir(&work).expect("a folder");
    health(port, 200, "saved up to").await;
    assert_eq!(metric(port, "restorable"), 1.0);

    fs::remove_dir(&work).expect("an empty folder");
    health(port, 503, &work).await;
    assert!(metric(port, "full_failing_seconds") > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn a_user_who_may_only_read_is_unhealthy() {
    for kind in both_kinds() {
        let builder = Cluster::builder().kinds(&[kind]);
        let cluster = builder.extra_args(&[CHEAP_PASSWORDS]).start().await;
        let client = cluster.client(0);
        let name = "reader".to_owned();
        let role = pb::AuthRoleAddRequest { name: name.clone() };
        client.auth().role_add(role).await.expect("a role");
        let perm = Some(Permission {
            key: "\0".into(),
            range_end: "\0".into(),
            ..Permission::default()
        });
        let request = pb::AuthRoleGrantPermissionRequest { name, perm };
        let granted = client.auth().role_grant_permission(request).await;
        granted.expect("a permission");
        add_user(&client, "alice", "reader").await;
        add_user(&client, ROOT.0, "root").await;
        enable_auth(&client).await;
        let (backup, port) = observed(&cluster);
        let backup = backup.with(&["--user", &format!("alice:{}", ROOT.1)]);
        let _running = backup.start_until("a full snapshot has failed").await;
        health(port, 503, "permission denied").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_or_deleted_file_is_found_and_replaced() {
    for (part, is_deleted) in [("full-", false), ("changes-", false), ("changes-", true)] {
        let (cluster, client) = one_member().await;
        let (backup, port) = observed(&cluster);
        let work = backup.scratch("work");
        fs::create_dir(&work).expect("a folder");
        let backup = backup.with(&["--work-dir", &work]);
        let _running = backup.start().await;
        backup.saved(put(&client, "k", "1").await).await;
        backup.saved(put(&client, "k", "2").await).await;
        health(port, 200, "saved up to").await;

        // Without this folder, the repair has to wait.
        fs::remove_dir(&work).expect("an empty folder");
        let file = backup.files(part).remove(0);
        match is_deleted {
            true => fs::remove_file(&file).expect("a deleted file"),
            false => flip(&file),
        }
        health(port, 503, "damaged or missing").await;
        assert_eq!(metric(port, "restorable"), 0.0);
        if !is_deleted {
            let listed = damaged(&backup);
            assert!(file.ends_with(listed[0].as_str().expect("a name")));
            assert_eq!(metric(port, "damaged_files"), 1.0);
        }
        fs::create_dir(&work).expect("a folder");
        health(port, 200, "saved up to").await;
        assert_eq!(backup.ok("get", &["k"]), "k\n2\n");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshots_do_not_replace_whole_ones() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster).with(&["--full-every=100ms"]);
    for value in ["1", "2", "3"] {
        let running = backup.start().await;
        backup.saved(put(&client, "k", value).await).await;
        running.terminate().await;
    }
    let mut fulls = backup.files("full-");
    let whole = fulls.remove(0);
    fulls.iter().for_each(|file| flip(file));
    let backup = backup.with(&["--full-every=1d", "--keep=1ms"]);
    let work = backup.scratch("missing");
    let backup = backup.with(&["--work-dir", &work]);
    let _running = backup.start_until("is damaged").await;
    wait_until("all damage is found", async || {
        damaged(&backup).len() == fulls.len()
    })
    .await;
    assert!(whole.exists());
    assert_eq!(backup.ok("get", &["k"]), "k\n3\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_backup_and_a_time_in_its_outage_are_reported() {
    let (cluster, client) = one_member().await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    backup.saved(put(&client, "k", "1").await).await;
    running.terminate().await;
    // Nothing is changed in the first outage.
    let idle = Moment::now();
    let running = backup.start_until("continuing after").await;
    backup.saved(put(&client, "k", "2").await).await;
    running.terminate().await;
    let last = put(&client, "k", "3").await;
    let outage = Moment::now();

    let compared = backup.outcome("verify", &["--endpoints", &backup.endpoints]);
    assert_eq!(compared.code(), Some(1), "{compared:?}");
    assert!(compared.stderr.contains("1 revision(s) behind"));
    let now = backup.outcome("get", &["k", "--at=now"]);
    assert!(now.stderr.contains("the backup ends at"), "{now:?}");

    let _running = backup.start_until("continuing after").await;
    // `verify` waits for an active run.
    backup.saved(last).await;
    put(&client, "k", "4").await;
    backup.ok("verify", &["--endpoints", &backup.endpoints]);
    let at = |time: Moment| {
        let text = time
            .to_string()
            .replace('Z', &format!(".{:03}Z", time.0 % 1000));
        backup.outcome("get", &["k", "--at", &text])
    };
    assert_eq!(at(idle).text(), "k\n1\n");
    let doubtful = at(outage);
    assert_eq!(doubtful.code(), Some(1), "{doubtful:?}");
    assert!(doubtful.stderr.contains("no run received"), "{doubtful:?}");
}

/// The cluster's calls time out after ten seconds. No save may wait for one.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_changes_of_a_dead_cluster_are_saved_in_time() {
    const TIMED_OUT: &str = "the cluster: context deadline exceeded";
    let (cluster, client) = one_member().await;
    let (backup, port) = observed(&cluster);
    let backup = backup.with(&["--every=2s"]);
    let running = backup.start().await;
    grant(&client, 7, 600).await;
    let last = attach(&client, "k", 7).await;
    wait_until("the change arrives", async || {
        metric(port, "changes_total") == 1.0
    })
    .await;
    cluster.member(0).kill9();
    backup.saved(last).await;
    assert!(!running.log().contains(TIMED_OUT), "the save has waited");
    // A save that waits for a call would come after this line of the log.
    running.logs(TIMED_OUT).await;
    assert_eq!(restored(&backup, &[]).leases(), [(7, 600)].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_backup_stays_encrypted_and_a_new_key_is_enough() {
    // Key pairs for tests only.
    const OLD: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
    const NEW: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";
    const SECRET: &str =
        "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
    let (cluster, client) = one_member().await;
    let old = Backup::of(&cluster).with(&["--encrypt-to", OLD]);
    let running = old.start().await;
    old.saved(put(&client, "k", "1").await).await;
    running.terminate().await;

    put(&client, "k", "2").await;
    let files = old.files("");
    let plain = old.outcome("run", &["--endpoints", &old.endpoints]);
    assert!(plain.code().is_some_and(|code| code != 0), "{plain:?}");
    assert!(plain.stderr.contains("set --encrypt-to"), "{plain:?}");
    assert_eq!(old.files(""), files);

    let new = Backup::of(&cluster).with(&["--encrypt-to", NEW]);
    new.start().await.terminate().await;
    // The same key again takes no snapshot.
    let running = new.start_until("continuing after").await;
    new.saved(put(&client, "k", "3").await).await;
    assert!(!running.log().contains("snapshot"), "{}", running.log());
    let key = new.scratch("key.txt");
    // A file of PowerShell, with keys of other types.
    let text =
        format!("\u{feff}AGE-SECRET-KEY-PQ-1QQQQ\r\nAGE-PLUGIN-YUBIKEY-1QQQQ\r\n{SECRET}\r\n");
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(&key, utf16).expect("a file");
    assert_eq!(new.ok("get", &["k", "--identity", &key]), "k\n3\n");
}
