//! A time that one command prints is valid for every command.

use ferrite_testkit::calls::put;
use ferrite_testkit::wait_until;

use crate::tool::{Backup, one_member};

#[tokio::test(flavor = "multi_thread")]
async fn every_command_accepts_the_times_that_others_print() {
    let (cluster, client) = one_member().await;
    let revision = put(&client, "k", "v").await;
    let backup = Backup::of(&cluster);
    let running = backup.start().await;
    wait_until("the backup covers a second", async || {
        let span = backup.list().remove(0);
        span["from"] != span["to"]
    })
    .await;
    let later = put(&client, "other", "v").await;
    backup.saved(later).await;
    running.terminate().await;

    let span = backup.list().remove(0);
    let listed = |field: &str| span[field].as_str().expect("a time").to_owned();
    let undo = |at: &str| {
        backup.ok(
            "undo",
            &["--prefix=k", "--at", at, "--endpoints", &backup.endpoints],
        )
    };
    let shown = undo(&listed("to"));
    let chosen = shown
        .strip_prefix("going back to ")
        .and_then(|rest| rest.split_once(" ("));
    let (chosen, _) = chosen.unwrap_or_else(|| panic!("{shown}"));
    let full = backup.files("full-").remove(0);
    let name = full.file_name().expect("a name").to_string_lossy();
    let in_name = name.split('-').nth(2).expect("a time");
    let times = [
        &listed("from"),
        &listed("to"),
        chosen,
        in_name,
        &format!("rev:{revision}"),
        &format!("rev:{later}"),
    ];
    for (number, time) in times.into_iter().enumerate() {
        assert_eq!(backup.ok("get", &["k", "--at", time]), "k\nv\n", "{time}");
        assert_eq!(
            backup.ok("diff", &["--prefix=k", "--from", time, "--to", time]),
            ""
        );
        let shown = undo(time);
        assert!(shown.contains(" UTC ("), "{time}: {shown}");
        assert!(shown.contains("nothing to put back"), "{time}: {shown}");
        let data_dir = backup.scratch(&format!("data-{number}"));
        backup.ok("restore", &["--at", time, "--data-dir", &data_dir]);
    }
}
