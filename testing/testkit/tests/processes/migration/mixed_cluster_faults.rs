//! Clusters with members of both kinds under every kind of request, while members are killed, paused and
//! partitioned and the leader changes. After each fault all members must have the same data.
//!
//! The test suite runs this for some seconds. `docs/contribute/testing.md` describes a run of an hour: `FERRITE_SOAK_SECONDS`
//! sets its length, and `FERRITE_SOAK_PAUSE` how many milliseconds each client pauses between two requests.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ferrite_testkit::{
    Client, Cluster, Load, MixedLoad, Random, RequestCounts, ServerKind, WAIT_TIMEOUT, Workload,
    calls, eventually, pb, requests, soak,
};
use tokio::sync::OwnedRwLockWriteGuard;

use crate::{beside_others, measuring};
use ServerKind::{Etcd, Etcd35, Ferrite};

/// The limit for any wait, on a machine that runs other tests at the same time.
const LONG: Duration = Duration::from_secs(90);
/// Longer than etcd 3.5.1 takes between two commits of its database.
const AT_REST: Duration = Duration::from_millis(400);
/// The number of faults in a cluster.
const ROUNDS: u32 = 24;

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Blow {
    Kill,
    Terminate,
    Pause,
    Part,
    MoveLeader,
    LeaveBehind,
    Defragment,
}

const BLOWS: [Blow; 8] = [
    Blow::Kill,
    Blow::Kill,
    Blow::Terminate,
    Blow::Pause,
    Blow::Part,
    Blow::MoveLeader,
    Blow::LeaveBehind,
    Blow::Defragment,
];

/// A cluster under load.
struct Under {
    cluster: Cluster,
    load: Load,
    everything: MixedLoad,
    /// For each fault and kind of member: how often it happened, and how often to a leader.
    tally: BTreeMap<(Blow, ServerKind), (u32, u32)>,
    compared: u32,
    snapshots: u32,
}

/// Everything replicated that one member reports.
#[derive(Debug, PartialEq)]
pub struct Words {
    pub hashes: Vec<(i64, u32, i64)>,
    pub users: Vec<(String, Vec<String>)>,
    pub roles: Vec<(String, String)>,
    pub leases: Vec<(i64, Vec<String>)>,
    pub members: Vec<pb::Member>,
    pub alarms: Vec<(u64, i32)>,
}

/// Queries one member.
async fn words(cluster: &Cluster, index: usize, revisions: &[i64]) -> Words {
    let who = format!("member {index} ({:?})", cluster.member(index).kind());
    words_of(&cluster.client(index), &who, revisions).await
}

/// Queries the member behind a client.
pub async fn words_of(client: &Client, who: &str, revisions: &[i64]) -> Words {
    let what = |call: &str| format!("{call} on {who}");
    macro_rules! ask {
        ($what:expr, $call:expr) => {
            eventually(&what($what), LONG, async || match $call.await {
                Ok(answer) => Some(answer.into_inner()),
                Err(status) => {
                    eprintln!("{}: {status}", what($what));
                    tokio::time::sleep(Duration::from_millis(200)).await;
                    None
                }
            })
            .await
        };
    }
    let mut hashes = Vec::new();
    for revision in revisions {
        let request = pb::HashKvRequest {
            revision: *revision,
        };
        let hash = ask!("HashKV", client.maintenance().hash_kv(request));
        hashes.push((*revision, hash.hash, hash.compact_revision));
    }
    let mut users = Vec::new();
    for name in ask!("users", client.auth().user_list(pb::AuthUserListRequest {})).users {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let user = ask!("a user", client.auth().user_get(request.clone()));
        users.push((name, user.roles));
    }
    let mut roles = Vec::new();
    for role in ask!("roles", client.auth().role_list(pb::AuthRoleListRequest {})).roles {
        // etcd 3.7 lists root's permissions, although they were not granted; 3.5.1 lists none.
        if role == "root" {
            roles.push((role, String::new()));
            continue;
        }
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let found = ask!("a role", client.auth().role_get(request.clone()));
        roles.push((role, format!("{:?}", found.perm)));
    }
    let mut leases = Vec::new();
    let list = ask!(
        "leases",
        client.lease().lease_leases(pb::LeaseLeasesRequest {})
    );
    let mut ids: Vec<i64> = list.leases.into_iter().map(|lease| lease.id).collect();
    ids.sort_unstable();
    for id in ids {
        let request = pb::LeaseTimeToLiveRequest { id, keys: true };
        let lease = ask!("time to live", client.lease().lease_time_to_live(request));
        let mut keys: Vec<String> = lease
            .keys
            .iter()
            .map(|key| String::from_utf8_lossy(key).into_owned())
            .collect();
        keys.sort();
        leases.push((id, keys));
    }
    let request = pb::MemberListRequest { linearizable: true };
    let mut members = ask!("members", client.cluster().member_list(request)).members;
    members.sort_by_key(|member| member.id);
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Get.into(),
        ..Default::default()
    };
    let alarms = ask!("alarms", client.maintenance().alarm(request)).alarms;
    let mut alarms: Vec<(u64, i32)> = alarms.iter().map(|a| (a.member_id, a.alarm)).collect();
    alarms.sort_unstable();
    Words {
        hashes,
        users,
        roles,
        leases,
        members,
        alarms,
    }
}

impl Under {
    async fn start(
        kinds: &[ServerKind],
        snapshots: bool,
        pause: Duration,
        random: &mut Random,
    ) -> Self {
        // The load must log in within its time limit to turn authentication off again.
        let builder = Cluster::builder().extra_args(&[crate::security::auth::CHEAP]);
        let mut builder = builder.kinds(kinds).in_cloud();
        if snapshots {
            builder = builder.snapshot_count(1_000).catchup_entries(100);
        }
        let cluster = builder.start().await;
        let load = Workload::new()
            .writers(3)
            .readers(2)
            .pause(pause)
            .start(&cluster);
        let everything = MixedLoad::start(&cluster, 4, pause, random);
        Self {
            cluster,
            load,
            everything,
            tally: BTreeMap::new(),
            compared: 0,
            snapshots: 0,
        }
    }

    async fn hold(&self) -> (OwnedRwLockWriteGuard<()>, OwnedRwLockWriteGuard<()>) {
        (self.load.pause().await, self.everything.pause().await)
    }

    async fn writes(&self, more: u64) {
        self.load.wait_for_within(more, LONG).await;
    }

    /// Pauses the load and asserts that all members have the same data, at the newest revision and at some older
    /// ones. Leases may expire meanwhile, so a difference is checked again.
    async fn compare(&mut self, random: &mut Random) {
        let held = self.hold().await;
        self.cluster.wait_healthy().await;
        self.alarm(pb::alarm_request::AlarmAction::Activate, random)
            .await;
        let newest = self.cluster.wait_healthy().await;
        let start = Instant::now();
        loop {
            let compacted = self.everything.compacted();
            let mut revisions = vec![newest];
            for _ in 0..3 {
                let span = u64::try_from((newest - compacted).max(1)).unwrap_or(1);
                let back = i64::try_from(random.below(span)).unwrap_or(0);
                revisions.push(newest - back);
            }
            revisions.retain(|revision| *revision > compacted);
            let mut all = Vec::new();
            for index in 0..self.cluster.members().len() {
                all.push(words(&self.cluster, index, &revisions).await);
            }
            if all.iter().all(|words| *words == all[0]) {
                break;
            }
            // The hashes belong to fixed revisions. Only a compaction that a member has not finished can change
            // them.
            assert!(
                start.elapsed() < WAIT_TIMEOUT,
                "members differ: {all:#?} ({:?})",
                self.cluster
                    .members()
                    .iter()
                    .map(|member| member.kind())
                    .collect::<Vec<_>>()
            );
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        self.alarm(pb::alarm_request::AlarmAction::Deactivate, random)
            .await;
        self.compared += 1;
        drop(held);
    }

    /// Raises or disarms an alarm through a random member. Only without load, because up to 3.5.32 puts in nested
    /// transactions ignore the alarm.
    async fn alarm(&self, action: pb::alarm_request::AlarmAction, random: &mut Random) {
        let members = u64::try_from(self.cluster.members().len()).unwrap_or(1);
        let index = usize::try_from(random.below(members)).unwrap_or(0);
        let client = self.cluster.client(index);
        let request = requests::alarm(action, 7, pb::AlarmType::Nospace);
        eventually("an alarm is set", LONG, async || {
            client.maintenance().alarm(request).await.ok()
        })
        .await;
    }

    /// Kills a member, under load if possible. etcd 3.5.1 can lose writes of its own database then (etcd issue
    /// 13766). So its database is removed and rebuilt from the log, or, if a snapshot has truncated the log, the
    /// member is killed without load.
    async fn kill(&self, index: usize) {
        let member = self.cluster.member(index);
        if member.kind() == Ferrite {
            member.kill9();
            return;
        }
        let folder = member.data_dir().join("member/snap");
        let names = |folder| -> Vec<_> { std::fs::read_dir(folder).unwrap().flatten().collect() };
        if names(&folder).len() > 1 {
            let held = self.hold().await;
            tokio::time::sleep(AT_REST).await;
            member.kill9();
            drop(held);
            return;
        }
        member.kill9();
        // A snapshot could have been written in the meantime.
        if names(&folder).len() == 1 {
            std::fs::remove_file(folder.join("db")).expect("the database can be removed");
        }
    }

    async fn up(&self, index: usize) {
        let member = self.cluster.member(index);
        member.start();
        member.ready(LONG).await;
    }

    async fn strike(&mut self, blow: Blow, index: usize, random: &mut Random) {
        let kind = self.cluster.member(index).kind();
        let leader = self.cluster.leader().await;
        let sum = self.tally.entry((blow, kind)).or_default();
        sum.0 += 1;
        sum.1 += u32::from(leader == index);
        let rest = Duration::from_millis(300 + random.below(2_500));
        match blow {
            Blow::Kill => {
                self.kill(index).await;
                self.writes(30).await;
                self.up(index).await;
            }
            Blow::Terminate => {
                self.cluster.member(index).terminate().await;
                self.writes(30).await;
                self.up(index).await;
            }
            Blow::Pause => {
                self.cluster.member(index).pause();
                tokio::time::sleep(rest).await;
                self.cluster.member(index).resume();
            }
            Blow::Part => {
                self.cluster.partition(&[index]).await;
                tokio::time::sleep(rest).await;
                self.cluster.heal();
            }
            Blow::MoveLeader => self.cluster.move_leader(index).await,
            Blow::LeaveBehind => {
                // The member stays down so long that it needs a snapshot, if leaders take them often enough.
                self.cluster.member(index).terminate().await;
                self.writes(600).await;
                self.up(index).await;
                let log = self.cluster.member(index).log();
                let received = ["receiving database snapshot", "applied snapshot"];
                self.snapshots += u32::from(received.iter().any(|text| log.contains(text)));
            }
            Blow::Defragment => {
                let client = self.cluster.client(index);
                let _slow = calls::try_defragment(&client).await;
            }
        }
        self.writes(30).await;
    }

    async fn finish(self) -> RequestCounts {
        let (asked, compacted) = self.everything.stop().await;
        let mut history = self.load.stop().await;
        history.compacted(compacted);
        history.check(&self.cluster).await;
        eprintln!(
            "{} comparisons, {} times caught up by a snapshot; {:?}",
            self.compared, self.snapshots, self.tally
        );
        asked
    }
}

/// Members of each kind lead, fail, and are partitioned and paused under every kind of request.
async fn some_seconds(kinds: &[ServerKind]) {
    let mut random = Random::announced("every kind of request");
    let pause = Duration::from_millis(4);
    let mut under = Under::start(kinds, false, pause, &mut random).await;
    for (blow, on_ferrite) in [
        (Blow::MoveLeader, false),
        (Blow::Part, false),
        (Blow::Kill, false),
        (Blow::MoveLeader, true),
        (Blow::Part, true),
        (Blow::Kill, true),
    ] {
        let index = kinds
            .iter()
            .position(|kind| (*kind == Ferrite) == on_ferrite);
        let index = index.expect("both kinds");
        under.strike(blow, index, &mut random).await;
        if blow != Blow::MoveLeader {
            under.compare(&mut random).await;
        }
    }
    let asked = under.finish().await;
    eprintln!("{asked:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_ORACLE_DIR"]
async fn two_members_of_etcd_and_one_of_ferrite_stay_equal() {
    let _turn = beside_others().await;
    some_seconds(&[Etcd, Ferrite, Etcd]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_35_DIR"]
async fn one_member_of_etcd_and_two_of_ferrite_stay_equal() {
    let _turn = beside_others().await;
    some_seconds(&[Ferrite, Etcd35, Ferrite]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_ORACLE_DIR, ETCD_35_DIR"]
async fn a_mixed_cluster_stays_equal_in_a_long_run() {
    let _turn = measuring().await;
    let mut random = Random::announced("every kind of request");
    let pause = std::env::var("FERRITE_SOAK_PAUSE").ok();
    let pause = Duration::from_millis(pause.map_or(20, |text| text.parse().expect("a number")));
    let mixes: [&[ServerKind]; 4] = [
        &[Etcd, Ferrite, Etcd],
        &[Ferrite, Etcd, Ferrite],
        &[Etcd35, Ferrite, Etcd35, Ferrite, Etcd35],
        &[Ferrite, Etcd35, Ferrite, Etcd35, Ferrite],
    ];
    let mut asked = RequestCounts::default();
    let start = Instant::now();
    for turn in 0_usize.. {
        let kinds = mixes[turn % mixes.len()];
        let snapshots = turn / mixes.len() % 2 == turn % 2;
        let mut under = Under::start(kinds, snapshots, pause, &mut random).await;
        let begun = Instant::now();
        for round in 0..ROUNDS {
            let blow = BLOWS[usize::try_from(random.below(8)).unwrap_or(0)];
            let count = u64::try_from(kinds.len()).unwrap_or(1);
            let index = usize::try_from(random.below(count)).unwrap_or(0);
            eprintln!(
                "{:?}: cluster {turn}, round {round}: {blow:?} member {index} ({:?})",
                start.elapsed(),
                kinds[index]
            );
            under.strike(blow, index, &mut random).await;
            under.compare(&mut random).await;
            if start.elapsed() > soak(60) {
                break;
            }
        }
        asked.merge(under.finish().await);
        eprintln!(
            "{kinds:?}, snapshots {snapshots}, {:?}; in all {asked:?}",
            begun.elapsed()
        );
        if start.elapsed() > soak(60) {
            break;
        }
    }
    assert_eq!(asked.never_answered(), Vec::<&str>::new());
}
