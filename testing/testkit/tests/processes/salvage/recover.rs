//! `etcdutl recover`, which replaces the files of a member as a salvage does.

use ferrite_testkit::{DirSnapshot, ServerKind, calls, eventually, requests};
use serde_json::Value;

use super::*;
use crate::{beside_others, get};

fn recover(dir: &Path, flags: &[&str]) -> Outcome {
    etcdutl(&[&["recover", "--data-dir", text(dir)], flags].concat())
}

#[track_caller]
fn json(dir: &Path, flags: &[&str]) -> Value {
    let printed = success(recover(dir, &[flags, &["-w", "json"]].concat()));
    serde_json::from_str(&printed).expect("JSON")
}

#[track_caller]
fn facts(dir: &Path) -> Value {
    json(dir, &["--dry-run"])["survivors"][0].take()
}

fn quick() -> Builder {
    let builder = Cluster::builder().heartbeat_ms(20).election_ms(400);
    builder.extra_args(&["--strict-reconfig-check=false", "--bcrypt-cost=4"])
}

/// Starts two voters, and member 2 as a learner. Returns the data directory that it had until its removal as a voter.
async fn with_learner() -> (Cluster, PathBuf) {
    let cluster = quick().members(3).election_ms(1000).start().await;
    let (voter, learner) = (cluster.member(0), cluster.member(2));
    // A leader is certain to apply its own removal.
    cluster.move_leader(2).await;
    let id = cluster.statuses().await[2].1.leader;
    etcdctl(learner, &format!("member remove {id:x}"));
    learner.exit(WAIT_TIMEOUT).await;
    let removed = cluster.scratch().join("removed");
    std::fs::rename(learner.data_dir(), &removed).expect("a data directory");
    cluster.leader().await;
    let (name, url) = (learner.name(), learner.peer_url());
    success(etcdctl(
        voter,
        &format!("member add {name} --learner --peer-urls={url}"),
    ));
    put(&cluster.client(1), "committed", "1").await;
    start(learner, &["--initial-cluster-state=existing"]).await;
    (cluster, removed)
}

#[tokio::test]
async fn a_learner_becomes_a_cluster_from_its_whole_log_and_old_members_stay_out() {
    let _shared = beside_others().await;
    let (cluster, removed) = with_learner().await;
    let leader = cluster.member(cluster.leader().await);
    let (behind, learner) = (cluster.member(1 - leader.index()), cluster.member(2));
    let (dir, client) = (learner.data_dir(), cluster.client(leader.index()));
    let revision = put(&client, "committed", "2").await;
    behind.kill9();
    let pending = tokio::spawn(async move { put(&client, "uncommitted", "3").await });
    eventually("the learner has the entry", WAIT_TIMEOUT, async || {
        let log = ferrite_wal::Wal::read(&dir.join("member/wal"), &Default::default()).ok()?;
        offsets(&log.entries.last()?.data, b"uncommitted").pop()
    })
    .await;
    pending.abort();
    leader.kill9();
    learner.kill9();

    let both = ["--dry-run", "--data-dir", text(dir)];
    let compared = json(behind.data_dir(), &both);
    let found = &compared["survivors"][1];
    assert_eq!(compared["best"], text(dir));
    assert_eq!(found["member"]["role"], "learner");
    assert_eq!(found["revision"], revision + 1);
    assert!(found["commitIndex"].as_u64() < found["lastIndex"].as_u64());
    let report = success(recover(dir, &[]));
    assert!(
        report.contains(&format!("after revision {} may be lost", revision + 1)),
        "{report}"
    );
    refusal(&recover(behind.data_dir(), &both), "cannot be compared");

    start(learner, &[]).await;
    behind.start();
    behind.await_log("cluster ID mismatch").await;
    let client = cluster.client(2);
    assert_eq!(get(&client, "uncommitted").await.as_deref(), Some("3"));
    assert_eq!(put(&client, "new", "4").await, revision + 1_000_000_002);
    assert_eq!(success(etcdctl(learner, "member list")).lines().count(), 1);
    let watch = etcdctl(learner, &format!("watch new --rev={}", revision + 2));
    assert!(watch.text().contains("compacted"), "{}", watch.text());

    let outcome = json(&removed, &[]);
    assert_eq!(outcome["member"]["peerUrls"][0], learner.peer_url());
    assert!(
        outcome["survivor"]["warnings"]
            .to_string()
            .contains("removed"),
        "{outcome}"
    );
}

#[tokio::test]
async fn refusals_change_nothing_and_the_result_keeps_users_leases_and_its_own_alarm() {
    let _shared = beside_others().await;
    let wal = tempfile::tempdir().expect("a directory");
    let flag = format!("--wal-dir={}", text(wal.path()));
    let cluster = quick().extra_args_at(0, &[&flag]).start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    let dir = member.data_dir();
    calls::grant(&client, 7, 600).await;
    success(etcdctl(member, "put leased precious --lease=7"));
    success(etcdctl(member, "user add alice:secret"));
    let member_id = cluster.statuses().await[0].1.leader;
    for alarm in [pb::AlarmType::Nospace as i32, pb::AlarmType::Corrupt as i32] {
        let action = pb::alarm_request::AlarmAction::Activate as i32;
        let request = requests::alarm(action, member_id, alarm);
        calls::alarm(&client, request).await;
    }
    refusal(&recover(dir, &[&flag, "--timeout=25s"]), "without --join");
    member.terminate().await;
    let markers = ["log-fault", "promise", "history"].map(|name| dir.join("member").join(name));
    for marker in &markers[..2] {
        std::fs::write(marker, "").expect("a marker");
    }

    let (before, sound) = (DirSnapshot::of(dir), read(&database(dir)));
    refusal(&recover(wal.path(), &[]), "holds no data");
    refusal(&recover(dir, &[]), "If the member has --wal-dir");
    refusal(
        &recover(dir, &[&flag, "--bump-revision=9223372036854775807"]),
        "too large",
    );
    overwrite(&database(dir), b"precious");
    refusal(&recover(dir, &[&flag]), "Compare these numbers");
    std::fs::write(database(dir), sound).expect("a database");
    assert!(success(recover(dir, &[&flag, "--dry-run"])).contains("log-fault"));
    assert_eq!(DirSnapshot::of(dir), before);

    let flags = [&flag, "--bump-revision=100"];
    let outcome = json(dir, &flags);
    assert_eq!(outcome["revision"], 102);
    assert_eq!(json(dir, &flags), outcome);
    refusal(&recover(dir, &[&flag]), "already recovered");
    assert!(!markers.iter().any(|it| it.exists()) && !wal.path().join("history").exists());
    start(member, &[]).await;
    let alarms = success(etcdctl(member, "alarm disarm"));
    assert!(
        alarms.contains("CORRUPT") && !alarms.contains("NOSPACE"),
        "{alarms}"
    );
    assert_eq!(success(etcdctl(member, "user list")), "alice\n");
    assert!(success(etcdctl(member, "lease timetolive 7 --keys")).contains("leased"));
    member.terminate().await;
    refusal(
        &recover(&dir.join("before-recover-1"), &flags),
        "the log in",
    );
    assert_eq!(json(dir, &flags)["revision"], 202);
}

#[tokio::test]
async fn a_salvaged_member_keeps_its_rank_until_it_has_had_a_leader() {
    let _shared = beside_others().await;
    let cluster = quick().members(3).start().await;
    let (newest, outdated) = (cluster.member(0), cluster.member(1));
    let (dir, client) = (newest.data_dir(), cluster.client(0));
    cluster.move_leader(0).await;
    for n in 0..40 {
        if n == 20 {
            outdated.terminate().await;
        }
        put(&client, &key(n), &value(n)).await;
    }
    cluster.member(2).kill9();
    newest.terminate().await;
    let rank = |found: &Value| {
        ["clusterId", "history", "lastTerm", "lastIndex", "revision"].map(|it| found[it].clone())
    };
    let before = facts(dir);
    let end = format!(
        "ends at term {}, index {}",
        before["lastTerm"], before["lastIndex"]
    );

    // The second round damages the result of the first one, which only its checksums can show.
    for n in [3, 30] {
        overwrite(&database(dir), value(n).as_bytes());
        refusal(&recover(dir, &["--dry-run"]), &end);
        success(salvage(dir));
        let compared = json(outdated.data_dir(), &["--dry-run", "--data-dir", text(dir)]);
        let found = &compared["survivors"][1];
        assert_eq!(compared["best"], text(dir));
        assert_eq!(rank(found), rank(&before));
        assert!(found["warnings"].to_string().contains("was salvaged"));
    }

    // The record of the salvage may be missing, as after a salvage by Ferrite 0.3.0.
    let (record, moved) = (dir.join("member/salvaged"), dir.join("moved"));
    std::fs::rename(&record, &moved).expect("a record");
    assert!(success(recover(dir, &["--dry-run"])).contains("cannot be compared"));
    std::fs::rename(&moved, &record).expect("a record");

    let outcome = json(dir, &[]);
    assert_eq!(rank(&outcome["survivor"]), rank(&before));
    // By this entry, old members with `--join` notice that their cluster was replaced.
    let orders = ferrite_datadir::orders_file::peek(&dir.join("member")).expect("a record");
    let replaced = Vec::from_iter(
        orders
            .orders
            .recovered_from
            .iter()
            .map(|it| format!("{it:x}")),
    );
    assert_eq!(Value::from(replaced)[0], before["clusterId"]);
    start(newest, &[]).await;
    assert_eq!(get(&client, &key(39)).await, Some(value(39)));
}

#[tokio::test]
async fn a_salvaged_member_that_has_served_is_ranked_by_its_new_log() {
    let _shared = beside_others().await;
    let cluster = quick().start().await;
    let (member, client) = (cluster.member(0), cluster.client(0));
    put(&client, "key", "precious").await;
    member.terminate().await;
    let (dir, before) = (member.data_dir(), facts(member.data_dir()));
    overwrite(&database(dir), b"precious");
    success(salvage(dir));
    start(member, &[]).await;
    let revision = put(&client, "key", "new").await;
    member.terminate().await;
    let found = facts(dir);
    assert_ne!(found["clusterId"], before["clusterId"]);
    assert_eq!(found["revision"], revision);
    assert_eq!(found["warnings"], Value::Array(Vec::new()));
}

#[tokio::test]
async fn damage_after_an_offline_command_is_noticed_before_the_member_serves() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, snapshot) = (cluster.member(0), drop_copies(&cluster).await);
    let dir = member.data_dir();
    let by_restore = || restore(member, &snapshot);
    let by_recovery = || drop(success(recover(dir, &[])));
    let by_defragmentation = || {
        by_restore();
        success(etcdutl(&["defrag", "--data-dir", text(dir)]));
    };
    let commands: [&dyn Fn(); 3] = [&by_recovery, &by_restore, &by_defragmentation];
    for command in commands {
        command();
        assert!(!success(etcdutl(&["verify", text(dir)])).contains("no checksums"));
        overwrite(&database(dir), value(7).as_bytes());
        assert_ne!(etcdutl(&["verify", text(dir)]).code(), Some(0));
        member.start();
        assert!(!member.exit(WAIT_TIMEOUT).await.success());
        assert!(member.log_contains("damaged"), "{}", member.log());
    }
}

#[tokio::test]
#[ignore = "needs strace"]
async fn a_repeated_command_finishes_after_a_kill_or_a_full_disk_at_any_step() {
    let _shared = beside_others().await;
    let cluster = quick().start().await;
    let (member, program) = (cluster.member(0), ferrite_program("etcdutl"));
    let (dir, original) = (member.data_dir(), cluster.scratch().join("original"));
    let revision = put(&cluster.client(0), "key", "1").await;
    member.terminate().await;
    copy_member(dir, &original);
    let (old, mut guards) = (read(&database(dir)), 0);
    for (calls, fault) in [
        ("/^rename", "signal=KILL"),
        ("/^unlink", "signal=KILL"),
        ("/^pwrite", "error=ENOSPC"),
    ] {
        for nth in 1.. {
            copy_member(&original, dir);
            let (trace, inject) = (
                format!("--trace={calls}"),
                format!("--inject={calls}:{fault}:when={nth}"),
            );
            let arguments = [
                &trace,
                &inject,
                text(&program),
                "recover",
                "--data-dir",
                text(dir),
            ];
            let code = run(Path::new("strace"), &arguments, WAIT_TIMEOUT).code();
            assert!(nth < 100, "strace does not work");
            if code == Some(0) {
                assert!(nth > 1, "{inject} has no effect");
                break;
            } else if code == Some(1) {
                assert!(read(&database(dir)) == old && !dir.join("recover.tmp").exists());
                continue;
            } else if database(dir).is_dir() {
                guards += 1;
                refusal(&salvage(dir), "a recovery was interrupted");
                member.start_once_with(&["--auto-rejoin".to_owned()]);
                assert!(!member.exit(WAIT_TIMEOUT).await.success(), "{inject}");
            }
            let (outcome, found) = (json(dir, &[]), facts(dir));
            let kept = Path::new(outcome["oldFiles"].as_str().expect("a path"));
            assert_eq!(found["revision"], revision + 1_000_000_000, "{inject}");
            assert_eq!(found["clusterId"], outcome["clusterId"], "{inject}");
            assert!(stored(&database(dir)).contains_key("key"), "{inject}");
            assert!(
                read(&database(kept)) == old && !kept.join("new").exists(),
                "{inject}"
            );
        }
    }
    assert!(guards > 0);

    std::fs::remove_dir_all(dir.join("member")).expect("the result");
    std::fs::rename(dir.join("before-recover-1/member"), dir.join("member"))
        .expect("the old files");
    start(member, &[]).await;
    assert_eq!(put(&cluster.client(0), "back", "1").await, revision + 1);
}

#[tokio::test]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn etcd_starts_from_the_result() {
    use ServerKind::{Etcd, Etcd35, Ferrite};
    let _shared = beside_others().await;
    for (kinds, next) in [(&[Ferrite, Etcd][..], Etcd), (&[Etcd35], Etcd35)] {
        let cluster = quick().members(kinds.len()).kinds(kinds).start().await;
        let revision = put(&cluster.client(0), "key", "1").await;
        // A single member of etcd 3.5.1 answers before the write is in its log (etcd-io/etcd#14370). It is there before the next answer.
        calls::grant(&cluster.client(0), 1, 600).await;
        cluster.members().iter().for_each(Member::kill9);
        for member in cluster.members() {
            success(recover(member.data_dir(), &[]));
            member.start_as(next);
            member.ready(WAIT_TIMEOUT).await;
            let client = cluster.client(member.index());
            assert_eq!(get(&client, "key").await.as_deref(), Some("1"));
            assert_eq!(put(&client, "new", "1").await, revision + 1_000_000_001);
            refusal(
                &etcdctl(member, &format!("get key --rev={revision}")),
                "compacted",
            );
        }
    }
}
