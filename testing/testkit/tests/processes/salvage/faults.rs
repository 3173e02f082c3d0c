//! Kills, full disks and bad sectors during a salvage.

use std::process::{Command, Stdio};

use ferrite_wal::Wal;

use super::*;
use crate::beside_others;

fn cluster_id(data_dir: &Path) -> u64 {
    let log = Wal::read(&data_dir.join("member/wal"), &Default::default());
    log.expect("a log").metadata.cluster_id
}

#[tokio::test]
#[ignore = "needs strace"]
async fn a_kill_or_a_full_disk_at_any_step_leaves_a_state_that_the_next_run_finishes() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, expected) = (cluster.member(0), served(&cluster).await);
    let (dir, original) = (member.data_dir(), cluster.scratch().join("original"));
    member.terminate().await;
    zero_head_of_leaf(&database(dir), 100);
    copy_member(dir, &original);
    let (damaged, old_id, program) = (
        read(&database(dir)),
        cluster_id(dir),
        ferrite_program("etcdutl"),
    );
    let mut guards = 0;
    for (calls, fault) in [
        ("/^rename", "signal=KILL"),
        ("/^unlink", "signal=KILL"),
        ("/^link", "signal=KILL"),
        ("/^pwrite", "error=ENOSPC"),
        ("/^rename", "error=ENOSPC"),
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
                "verify",
                "--accept-damage",
                text(dir),
            ];
            if run(Path::new("strace"), &arguments, WAIT_TIMEOUT).code() == Some(0) {
                assert!(nth > 1, "{inject} has no effect");
                break;
            }
            assert!(nth < 100, "strace does not work");
            if database(dir).is_dir() {
                guards += 1;
                refusal(&etcdutl(&["verify", text(dir)]), "was interrupted");
                member.start_once_with(&["--auto-rejoin".to_owned()]);
                assert!(!member.exit(WAIT_TIMEOUT).await.success(), "{inject}");
            } else {
                assert_eq!(
                    read(&database(dir)) == damaged,
                    cluster_id(dir) == old_id,
                    "{inject}"
                );
            }
            success(salvage(dir));
            assert!(
                stored(&database(dir)) == expected && cluster_id(dir) != old_id,
                "{inject}"
            );
            let kept = dir.join("before-salvage-1");
            assert!(
                read(&database(&kept)) == damaged && cluster_id(&kept) == old_id,
                "{inject}"
            );
            assert!(
                !dir.join("salvage.tmp").exists() && !dir.join("member/index").exists(),
                "{inject}"
            );
        }
    }
    assert!(guards > 0);
}

#[tokio::test]
async fn a_sector_that_answers_eio_costs_only_its_keys() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().faulty_reads()).await;
    let (member, mut expected) = (cluster.member(0), served(&cluster).await);
    drop_copies(&cluster).await;
    // The commit of a restore has no stamp. After this run, both meta pages lead to the index file.
    start(member, &[]).await;
    member.terminate().await;
    let path = database(member.data_dir());
    // Byte 16 is in a meta page.
    for offset in [16, offsets(&read(&path), value(100).as_bytes())[0]] {
        member.fail_reads(&path, offset as u64, u64::MAX);
    }
    let mut command = Command::new(ferrite_program("etcdutl"));
    command
        .args(["verify", "--accept-damage", text(member.data_dir())])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let output = member
        .disk()
        .spawn(command)
        .and_then(|child| child.wait_with_output())
        .expect("etcdutl runs");
    let lost = named(&String::from_utf8_lossy(&output.stdout), "lost");
    assert!(
        output.status.success() && lost.contains(&key(100)) && lost.len() <= 4,
        "{output:?}"
    );
    expected.retain(|key, _| !lost.contains(key));
    assert_eq!(stored(&path), expected);
}
