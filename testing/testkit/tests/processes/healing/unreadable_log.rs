//! Sectors of the log that answer `EIO`, and a damaged segment that cannot be replaced at once.

use std::process::{Command, Stdio};

use ferrite_testkit::{
    Builder, Cluster, Member, WAIT_TIMEOUT, eventually, ferrite_program, run_ferrite, wait_until,
};

use super::{damage_value, fill, head_of, listed, segment, serves_all};
use crate::beside_others;
use crate::support::wire;

/// A byte in the middle of the records that `fill` writes.
const IN_RECORDS: u64 = 100_000;
const LASTING: u64 = u64::MAX;
const NAMED: &str = "unreadable sector in";

async fn filled(builder: Builder) -> Cluster {
    let cluster = builder.faulty_reads().start().await;
    fill(&cluster.client(0)).await;
    cluster.wait_healthy().await;
    cluster
}

/// The offset of the last byte of the log that is not zero.
fn end_of_log(member: &Member) -> u64 {
    let bytes = head_of(&segment(member));
    bytes.iter().rposition(|byte| *byte != 0).expect("records") as u64
}

#[tokio::test]
async fn a_scrub_replaces_a_segment_only_if_its_read_error_lasts() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().extra_args(&["--scrub-interval=200ms"])).await;
    let member = cluster.member(0);
    let bad = segment(member);
    let scrubs = || member.log().matches("finished scrub").count();
    member.fail_reads(&bad, IN_RECORDS, 4);
    let before = scrubs();
    wait_until("scrubs meet the error", async || {
        member.disk().failed_reads() == 4 && scrubs() > before + 2
    })
    .await;
    assert!(bad.exists() && !member.log_contains(NAMED));

    member.fail_reads(&bad, IN_RECORDS, LASTING);
    member.await_log("removed the damaged segments").await;
    assert!(!bad.exists() && member.log_contains(NAMED));
    member.kill9();
    member.start();
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn an_unreadable_last_record_is_named_and_not_cut_off() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let member = cluster.member(0);
    member.kill9();
    let (bad, end) = (segment(member), end_of_log(member));
    let before = head_of(&bad);
    member.fail_reads(&bad, end, LASTING);

    let mut verify = Command::new(ferrite_program("etcdutl"));
    verify.arg("verify").arg(member.data_dir());
    verify.stdout(Stdio::piped()).stderr(Stdio::null());
    let verify = member.disk().spawn(verify).expect("etcdutl starts");
    let verified = verify.wait_with_output().expect("etcdutl ends");
    let printed = String::from_utf8_lossy(&verified.stdout);
    assert_eq!(verified.status.code(), Some(1));
    assert!(
        printed.contains(&format!("{NAMED} {}", bad.display())),
        "{printed}"
    );

    member.start();
    assert!(!member.exit(WAIT_TIMEOUT).await.success());
    assert!(member.log_contains(NAMED));
    assert!(head_of(&bad) == before, "the segment was changed");
    member.fail_reads(&bad, end, 0);
    member.start();
    serves_all(&cluster, 0).await;
}

#[tokio::test]
async fn only_a_lasting_read_error_in_a_record_costs_a_member_its_id() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder().members(3).extra_args(&["--auto-rejoin"])).await;
    let member = cluster.member(1);
    let voter = async || {
        let found = listed(&cluster, 0, member).await?;
        (!found.is_learner).then_some(found.id)
    };
    let id = voter().await.expect("a voter");
    let bad = segment(member);
    for (offset, times) in [(IN_RECORDS, 6), (end_of_log(member) + 20_000, LASTING)] {
        member.kill9();
        let failed = member.disk().failed_reads();
        member.fail_reads(&bad, offset, times);
        member.start();
        serves_all(&cluster, 1).await;
        assert!(member.disk().failed_reads() > failed);
        assert_eq!(voter().await, Some(id));
    }

    member.kill9();
    member.fail_reads(&bad, IN_RECORDS, LASTING);
    member.start();
    eventually("the member has a new ID", WAIT_TIMEOUT * 2, async || {
        voter().await.filter(|new| *new != id)
    })
    .await;
    serves_all(&cluster, 1).await;
}

#[tokio::test]
async fn without_a_quorum_the_replacement_of_a_segment_is_a_visible_wait() {
    const LINE: &str = "[!]log waits: segment 0000000000000000";
    let _shared = beside_others().await;
    let flags = ["--scrub-interval=200ms"];
    let cluster = filled(Cluster::builder().members(2).extra_args(&flags)).await;
    let (member, other) = (cluster.member(0), cluster.member(1));
    let (url, bad) = (member.endpoint(), segment(member));
    other.kill9();
    damage_value(&bad, 20);
    let ready = async || wire::get(url, "/readyz?exclude=linearizable_read").await;
    let waiting = eventually("the member waits", WAIT_TIMEOUT, async || {
        Some(ready().await).filter(|answer| answer.body.starts_with(LINE))
    })
    .await;
    assert!(waiting.status.contains("200") && waiting.body.ends_with("\nok\n"));
    assert_eq!(wire::get(url, "/livez").await.body, "ok\n");
    let top = ["top", "--once", "--interval=100ms", "--endpoints", url];
    wait_until("top shows the wait", async || {
        let shown = run_ferrite("etcdctl", &top).stdout;
        shown.contains("m0 waits (log): segment")
    })
    .await;
    assert!(bad.exists());

    other.start();
    member.await_log("removed the damaged segments").await;
    assert_eq!(ready().await.body, "ok\n");
}
