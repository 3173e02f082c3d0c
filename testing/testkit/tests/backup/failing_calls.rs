//! Each call to the store fails in turn: once and for good, before and after its effect.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Mutex;

use ferrite_testkit::calls::{compact, put};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, eventually};
use tokio::runtime::Handle;

use crate::health::{health, page};
use crate::memory_bucket::{
    Call, KEEP, MemoryBucket, Objects, Refusal, expired_and_kept, old_backup,
};
use crate::restore_support::{restored, try_restore};
use crate::tool::one_member;

const CODE: &str = "InjectedFault";
/// No command needs the result of this call, because the state has the cluster's ID too.
const OPTIONAL: &str = "GET series.json";
/// How many calls of each kind fail in turn in a run. Later ones are repetitions of each interval.
const CALLS_MAX: usize = 6;
/// Number of runs at the same time.
const THREADS: usize = 4;

#[derive(Clone, Debug)]
struct Fault {
    /// The method and the kind of file. The order of calls of different kinds varies.
    kind: String,
    /// The first call of this kind that fails, from 1.
    number: usize,
    is_lasting: bool,
    refusal: Refusal,
}

fn kind(call: &Call) -> String {
    let files = [
        "full-",
        "changes-",
        "series.json",
        "state.json",
        "state-files/",
    ];
    let file = files.into_iter().find(|part| call.name.contains(part));
    format!("{} {}", call.method, file.unwrap_or("all"))
}

/// All faults of these calls.
fn faults(calls: &[Call]) -> Vec<Fault> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut faults = Vec::new();
    for call in calls {
        let number = counts.entry(kind(call)).or_default();
        *number += 1;
        let has_effect = matches!(&call.method[..], "PUT" | "DELETE");
        let after = has_effect.then_some(Refusal::AfterEffect(CODE));
        for refusal in after.into_iter().chain([Refusal::BeforeEffect(CODE)]) {
            let fault = |is_lasting| Fault {
                kind: kind(call),
                number: *number,
                is_lasting,
                refusal,
            };
            faults.extend([false, true].map(fault));
        }
    }
    faults
}

impl Fault {
    fn inject(&self, bucket: &MemoryBucket) {
        let (fault, mut count) = (self.clone(), 0);
        bucket.refuse(move |call| {
            (kind(call) == fault.kind).then(|| count += 1)?;
            (count == fault.number || count > fault.number && fault.is_lasting)
                .then_some(fault.refusal)
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_restore_or_verification_succeeds_with_less() {
    let (cluster, client) = one_member().await;
    let bucket = MemoryBucket::start(old_backup(&cluster, &client).await).await;
    let (backup, _) = bucket.backup(&cluster);
    let whole = restored(&backup, &[]);
    let restores = faults(&std::mem::take(&mut bucket.content().calls));
    let endpoints = ["--endpoints", &backup.endpoints];
    backup.ok("verify", &endpoints);
    let verifications = faults(&bucket.content().calls);
    for fault in restores {
        fault.inject(&bucket);
        let (outcome, found) = try_restore(&backup, &[]);
        let is_reported = outcome.code() == Some(1) && outcome.stderr.contains(CODE);
        assert!(is_reported || found == whole, "{fault:?}: {outcome:?}");
    }
    for fault in verifications {
        fault.inject(&bucket);
        let outcome = backup.outcome("verify", &endpoints);
        let fails = fault.kind != OPTIONAL;
        let found = (outcome.code(), outcome.stderr.contains(CODE));
        assert_eq!(found, (Some(fails.into()), fails), "{fault:?}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_keeps_the_history_and_reports_a_lasting_failure() {
    runs_survive_faults(1..=1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run"]
async fn a_run_keeps_the_history_if_a_later_call_of_a_kind_fails() {
    runs_survive_faults(2..=CALLS_MAX).await;
}

/// Makes one run for each fault of the calls with these numbers.
async fn runs_survive_faults(numbers: RangeInclusive<usize>) {
    let (cluster, client) = one_member().await;
    let objects = old_backup(&cluster, &client).await;
    // Each run tries to continue the last series, and must then begin a new one.
    for _ in 0..3 {
        compact(&client, put(&client, "k", "unsaved").await).await;
    }
    let mut faults = faults(&run_with(&cluster, &objects, None).await);
    for kind in [
        "PUT series.json",
        "PUT full-",
        "PUT changes-",
        "GET full-",
        "DELETE full-",
    ] {
        assert!(faults.iter().any(|fault| fault.kind == kind), "{kind}");
    }
    faults.retain(|fault| numbers.contains(&fault.number));
    assert!(!faults.is_empty());
    let (faults, runtime) = (Mutex::new(faults), Handle::current());
    let next = || faults.lock().expect("no panic").pop();
    std::thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                while let Some(fault) = next() {
                    runtime.block_on(run_with(&cluster, &objects, Some(&fault)));
                }
            });
        }
    });
}

/// Lets a run save a snapshot and a change, and delete the expired files. Returns its calls.
async fn run_with(cluster: &Cluster, objects: &Objects, fault: Option<&Fault>) -> Vec<Call> {
    let bucket = MemoryBucket::start(objects.clone()).await;
    let (backup, port) = bucket.backup(cluster);
    let (backup, client) = (backup.with(&[KEEP]), cluster.client(0));
    let (expired, kept) = expired_and_kept(objects);
    let exists = |name: &String| bucket.content().objects.contains_key(name);
    let is_new = |name: &String| !objects.contains_key(name);
    fault.inspect(|fault| fault.inject(&bucket));
    // Deletions that have their effect come to an end, and so does their failure.
    let must_report = Cell::new(fault.is_some_and(|fault| {
        let deletes =
            fault.kind.starts_with("DELETE") && matches!(fault.refusal, Refusal::AfterEffect(_));
        // A save does not need the absent `state.json`.
        fault.is_lasting && !deletes && ![OPTIONAL, "GET state.json"].contains(&&fault.kind[..])
    }));
    let running = RefCell::new(backup.start_until("").await);
    eventually(
        &format!("the run ends its work after {fault:?}"),
        WAIT_TIMEOUT,
        async || {
            let (log, health) = (running.borrow().log(), page(port, "/health"));
            let has_ended = log.contains("Error: ");
            if has_ended || health.starts_with("HTTP/1.1 503") && health.contains(CODE) {
                must_report.set(false);
                bucket.refuse(|_| None);
            }
            if has_ended {
                assert!(log.contains(CODE), "{log}");
                // The port of the metrics must be free again.
                std::net::TcpStream::connect(("127.0.0.1", port)).err()?;
                running.replace(backup.start_until("").await);
            }
            let has_changes = bucket.names("changes-").iter().any(is_new);
            if !has_changes {
                put(&client, "k", "new").await;
            }
            let mut content = bucket.content();
            let is_clean = expired
                .iter()
                .all(|name| !content.objects.contains_key(name));
            let is_unreported = must_report.get() && content.refused > 0;
            let is_done =
                has_changes && is_clean && !is_unreported && health.starts_with("HTTP/1.1 200");
            is_done.then(|| content.rule = None)
        },
    )
    .await;
    let calls = bucket.content().calls.clone();
    backup.saved(put(&client, "k", "last").await).await;
    health(port, 200, "saved up to").await;
    assert!(kept.iter().all(exists), "{fault:?}: {:?}", bucket.names(""));
    assert!(bucket.names(".damaged").is_empty(), "{fault:?}");
    assert_eq!(backup.list()[0]["firstRevision"], 6, "{fault:?}");
    calls
}
