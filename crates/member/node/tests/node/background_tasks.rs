//! Tests the background tasks with whole members in this process, for settings and files that no program can
//! produce.

use std::time::{Duration, Instant};

use ferrite_apply::Response;
use ferrite_fixtures as fixtures;
use ferrite_membership::version_policy;
use ferrite_node::background::{tasks, versions};
use ferrite_node::recovery::error::StartError;
use ferrite_node::recovery::recover;
use ferrite_node::{Config, MaintenanceConfig, Node, OnFatal};
use ferrite_proto::LogIndex;
use ferrite_proto::etcdserverpb::InternalRaftRequest;
use ferrite_proto::membershippb::DowngradeInfoSetRequest;

use crate::common;

const TTL: i64 = 3_600;

fn config(folder: &std::path::Path, checkpoints: bool) -> Config {
    Config {
        maintenance: MaintenanceConfig {
            lease_checkpoint_interval: checkpoints.then_some(Duration::from_millis(1_500)),
            lease_checkpoint_persist: checkpoints,
            ..MaintenanceConfig::default()
        },
        ..common::config(&folder.join("a"))
    }
}

struct Running {
    node: Node,
    watch: tokio::task::JoinHandle<()>,
}

async fn start(config: &Config) -> Running {
    let on_disk = config.clone();
    // Recovery waits for the lock of the database until the previous run has closed it, and must then be repeated.
    let recovered = tokio::task::spawn_blocking(move || {
        let disk = ferrite_datadir::disk::Disk::real();
        ferrite_node::recovery::directories::create(&disk, &on_disk).expect("folders");
        let recover = || recover::recover_on(&disk, &on_disk, None);
        match recover() {
            Err(StartError::UsedMeanwhile) => recover(),
            first => first,
        }
        .expect("a member")
    });
    let recovered = recovered.await.expect("no panic");
    let on_fatal = OnFatal::new(|reason| panic!("{reason}"));
    let runtime = tokio::runtime::Handle::current();
    let (node, events) = Node::start(
        config.clone(),
        recovered,
        std::sync::Arc::new(Alone),
        &[runtime],
        on_fatal,
    )
    .expect("a node");
    let watch = tokio::spawn(tasks::run_event_loop(node.clone(), events, || {}));
    tokio::spawn(ferrite_node::background::leases::run_expiry(node.clone()));
    tasks::advance_first_election(&node).await;
    tasks::publish(&node)
        .await
        .expect("it is part of its cluster");
    Running { node, watch }
}

async fn stop(running: Running) {
    let Running { node, watch } = running;
    watch.abort();
    let _aborted = watch.await;
    let stopped = tokio::task::spawn_blocking(move || node.stop()).await;
    stopped.expect("it stops");
}

/// Returns the TTL with which the leader started the lease, to within the duration of the start.
async fn at_the_beginning(node: &Node, began: Instant) -> i64 {
    let left = left(node).await;
    left + i64::try_from(began.elapsed().as_secs()).expect("a short test")
}

async fn left(node: &Node) -> i64 {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        // During a change of leader there is no answer.
        if let Ok(Some(found)) = node.lease_time_to_live(7, false).await {
            return found.remaining_seconds;
        }
        assert!(Instant::now() < deadline, "nobody tells what is left");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the remaining TTL at the start of the second leader, after six seconds under the first.
async fn left_after_a_change(checkpoints: bool) -> i64 {
    let folder = tempfile::tempdir().expect("a folder");
    let config = config(folder.path(), checkpoints);
    let running = start(&config).await;
    let request = fixtures::lease_grant(7, TTL);
    let granted = running.node.propose(request).await.expect("a lease");
    assert!(matches!(granted, Response::LeaseGrant(_)));
    tokio::time::sleep(Duration::from_secs(6)).await;
    stop(running).await;
    let began = Instant::now();
    let running = start(&config).await;
    let left = at_the_beginning(&running.node, began).await;
    if checkpoints {
        // A renewal restores the full TTL, also for the next leader.
        assert_eq!(running.node.renew_lease_for_peer(7).await, Ok(TTL));
        stop(running).await;
        let began = Instant::now();
        let running = start(&config).await;
        let renewed = at_the_beginning(&running.node, began).await;
        assert!(renewed >= TTL - 1, "{renewed} s are left after a renewal");
        stop(running).await;
    } else {
        stop(running).await;
    }
    left
}

/// LE-10: only with the feature gate do checkpoints preserve the remaining TTL.
#[tokio::test(flavor = "multi_thread")]
async fn remaining_lease_time_survives_a_leader_change_only_with_checkpoints() {
    let (with, without) = tokio::join!(left_after_a_change(true), left_after_a_change(false));
    // There are at most two seconds between two checkpoints. The tolerance is for slow machines.
    assert!(with <= TTL - 2, "{with} s are left with checkpoints");
    assert!(without >= TTL - 1, "{without} s are left without");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_storage_version_is_set_and_an_empty_database_can_be_defragmented() {
    let folder = tempfile::tempdir().expect("a folder");
    let running = start(&config(folder.path(), false)).await;
    let deadline = Instant::now() + Duration::from_secs(30);
    while running
        .node
        .storage_version()
        .map(|version| version.to_string())
        != Some("3.7.0".into())
    {
        assert!(
            Instant::now() < deadline,
            "{:?}",
            running.node.storage_version()
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    running.node.defragment().await.expect("a defragmentation");
    let revision = running.node.store().current_revision();
    stop(running).await;
    let running = start(&config(folder.path(), false)).await;
    assert_eq!(running.node.store().current_revision(), revision);
    stop(running).await;
}

/// DK-17: the start is refused if a newer server has written the data directory, or if the cluster version is too
/// new.
#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_a_newer_version_is_refused_by_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let config = config(folder.path(), false);
    stop(start(&config).await).await;
    let set = |bucket: &str, key: &str, value: &str| {
        let path = config.database();
        let options = ferrite_bolt::Options::default();
        let db = ferrite_bolt::Db::open_waiting(path, options, |_| true).expect("a database");
        let mut tx = db.begin_write().expect("a transaction");
        tx.put(bucket.as_bytes(), key.as_bytes(), value.as_bytes())
            .expect("a value");
        tx.commit().expect("a commit");
    };
    let refused = || match recover::recover_on(&ferrite_datadir::disk::Disk::real(), &config, None)
    {
        Ok(_) => String::new(),
        Err(error) => error.to_string(),
    };
    set("meta", "storageVersion", "3.8.0");
    let text = refused();
    assert!(
        text.contains("version \"3.8.0\" is not supported"),
        "{text}"
    );
    set("meta", "storageVersion", "3.7.0");
    set("cluster", "clusterVersion", "3.8.0");
    let text = refused();
    assert!(
        text.contains("invalid downgrade; server version is lower than determined cluster version"),
        "{text}"
    );
    set("cluster", "clusterVersion", "3.7.0");
    stop(start(&config).await).await;
}

/// LE-08: checks for expired leases are half a second apart, revoke at most 500 leases each, and at most 16 at
/// once.
#[tokio::test(flavor = "multi_thread")]
async fn expired_leases_are_revoked_in_limited_passes() {
    const LEASES: i64 = 1_300;
    const AT_ONCE: usize = 100;
    let folder = tempfile::tempdir().expect("a folder");
    let running = start(&config(folder.path(), false)).await;
    let node = &running.node;
    let mut granting: tokio::task::JoinSet<Result<Response, ferrite_node::Error>> =
        tokio::task::JoinSet::new();
    for id in 1..=LEASES {
        if granting.len() >= AT_ONCE {
            let granted = granting.join_next().await.expect("one is under way");
            granted.expect("no panic").expect("a lease");
        }
        let node = node.clone();
        let request = fixtures::lease_grant(id, 1);
        granting.spawn(async move { node.propose(request).await });
    }
    while let Some(granted) = granting.join_next().await {
        granted.expect("no panic").expect("a lease");
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut begun = None;
    let mut under_way = 0;
    let ended = loop {
        let now = Instant::now();
        assert!(now < deadline, "they are never over");
        let left = node.leases().ids().len();
        if left < usize::try_from(LEASES).expect("a few") {
            begun.get_or_insert(now);
        }
        if left == 0 {
            break now;
        }
        under_way = under_way.max(node.pending_proposals());
        tokio::time::sleep(Duration::from_millis(1)).await;
    };
    // Three checks take at least twice the interval.
    let took = ended - begun.expect("some were over before the last");
    assert!(took >= Duration::from_millis(900), "{took:?}");
    // The member also publishes itself and the cluster version.
    assert!(under_way <= 18, "{under_way} revocations at once");
    stop(running).await;
}

/// DK-18: a `.snap` file is written when more entries than `--snapshot-count` were applied since the last one.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_taken_after_snapshot_count_entries() {
    const COUNT: u64 = 40;
    let folder = tempfile::tempdir().expect("a folder");
    let mut config = config(folder.path(), false);
    config.snapshot_count = COUNT;
    let running = start(&config).await;
    let node = &running.node;
    let deadline = Instant::now() + Duration::from_secs(60);
    let taken = || {
        let names = std::fs::read_dir(config.snap_dir()).expect("a folder");
        let names = names.map(|entry| entry.expect("a name").file_name());
        let names = names.filter_map(|name| Some(name.to_str()?.strip_suffix(".snap")?.to_owned()));
        names.collect::<Vec<_>>()
    };
    // Once the cluster version is set, the member makes no more proposals of its own.
    while node.published().cluster().version.is_none() {
        assert!(Instant::now() < deadline, "no version");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let mut id = 0;
    let mut grow_to = async |index: LogIndex| {
        while node.status().committed() < index {
            id += 1;
            let request = fixtures::lease_grant(id, TTL);
            node.propose(request).await.expect("a lease");
        }
        assert_eq!(node.status().committed(), index, "nobody else writes");
    };
    grow_to(LogIndex(COUNT)).await;
    // Wait much longer than two commits of the database take.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(taken(), [""; 0]);
    grow_to(LogIndex(COUNT + 1)).await;
    let names = loop {
        match taken() {
            names if !names.is_empty() => break names,
            _ => assert!(Instant::now() < deadline, "no snapshot"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_eq!(names.len(), 1, "{names:?}");
    let index = format!("-{:016x}", COUNT + 1);
    assert!(names[0].ends_with(&index), "{names:?}");
    // The entry also counts if it is committed to the database together with later ones.
    let mut burst = tokio::task::JoinSet::new();
    for id in 1_000..1_000 + COUNT + 20 {
        let node = node.clone();
        burst.spawn(async move {
            let request = fixtures::lease_grant(id.try_into().expect("a small number"), TTL);
            node.propose(request).await.expect("a lease")
        });
    }
    burst.join_all().await;
    let index = format!("-{:016x}", 2 * (COUNT + 1));
    while !taken().iter().any(|name| name.ends_with(&index)) {
        assert!(Instant::now() < deadline, "{:?}", taken());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    stop(running).await;
}

/// FL-072: a downgrade ends at the first check after every member has the target version. The flag sets the
/// interval.
#[tokio::test(flavor = "multi_thread")]
async fn the_downgrade_check_follows_its_interval_flag() {
    const INTERVAL: Duration = Duration::from_millis(600);
    let folder = tempfile::tempdir().expect("a folder");
    let mut config = config(folder.path(), false);
    config.maintenance.downgrade_check_time = INTERVAL;
    let running = start(&config).await;
    let node = &running.node;
    let started = Instant::now();
    let looking = tokio::spawn(versions::monitor_downgrade(node.clone()));
    let mut shortest = Duration::MAX;
    for checks in 1..=3 {
        // A downgrade to the current version, which no client could start.
        let request = InternalRaftRequest {
            downgrade_info_set: Some(DowngradeInfoSetRequest {
                enabled: true,
                ver: "3.7.0".into(),
            }),
            ..InternalRaftRequest::default()
        };
        node.propose(request).await.expect("a downgrade");
        let begun = Instant::now();
        while version_policy::active_downgrade(&node.published().cluster()).is_some() {
            assert!(begun.elapsed() < Duration::from_secs(30), "nobody looks");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        shortest = shortest.min(begun.elapsed());
        assert!(started.elapsed() >= INTERVAL * checks, "check {checks}");
    }
    // The default of five seconds would delay every round; a stall of the machine delays one.
    assert!(shortest < INTERVAL * 5, "{shortest:?}");
    looking.abort();
    stop(running).await;
}

/// BG-01: the storage version is checked every four seconds.
#[tokio::test(flavor = "multi_thread")]
async fn versions_are_checked_every_four_seconds() {
    let folder = tempfile::tempdir().expect("a folder");
    let running = start(&config(folder.path(), false)).await;
    let node = &running.node;
    let stored = || node.storage_version().map(|version| version.to_string());
    let followed = async || {
        let begun = Instant::now();
        while stored().as_deref() != Some("3.7.0") {
            assert!(begun.elapsed() < Duration::from_secs(30), "{:?}", stored());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Instant::now()
    };
    followed().await;
    let older = "3.6.0".parse().expect("a version");
    let mut looked = Vec::new();
    for _ in 0..3 {
        let begun = Instant::now();
        // A check can correct the version before the test sees it.
        while stored().as_deref() != Some("3.6.0") {
            node.set_storage_version(older);
            assert!(begun.elapsed() < Duration::from_secs(30), "{:?}", stored());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        looked.push(followed().await);
    }
    // The first check may be that of the start.
    let apart = looked[2] - looked[1];
    let expected = Duration::from_millis(3_500)..Duration::from_secs(8);
    assert!(expected.contains(&apart), "{apart:?}");
    stop(running).await;
}

/// The gatekeeper of a member that no other one calls.
struct Alone;

impl ferrite_node::handle::sender_check::Gatekeeper for Alone {
    fn gate(&self) -> std::sync::Arc<ferrite_lifecycle::gate::Gate> {
        std::sync::Arc::default()
    }

    fn note_caller(&self, _urls: &str) {}

    fn believes_removal(&self, _by: ferrite_proto::MemberId) -> bool {
        true
    }
}
