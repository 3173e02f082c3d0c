//! All kinds of data directories that etcd 3.5.1 and 3.4 leave. Ferrite must serve the same data from them, and
//! etcd 3.5.1 must serve the same again afterwards, if the cluster version was held.

use std::time::Duration;

use ferrite_proto::authpb;
use ferrite_testkit::{
    Builder, Client, Cluster, Contents, Ports, ServerKind, WAIT_TIMEOUT, Workload, calls, dump,
    eventually, pb, requests, wait_until,
};

use crate::beside_others;
use crate::migration::mixed_cluster_faults::{Words, words_of};
use ServerKind::{Etcd34, Etcd35, Ferrite};

const HOLD: &str = "--hold-cluster-version=3.5";
/// Longer than etcd 3.5.1 takes between two commits of its database: killed earlier, it may lose a write (etcd
/// issue 13766).
const AT_REST: Duration = Duration::from_millis(400);

/// How a process ends.
#[derive(Debug, Clone, Copy)]
enum End {
    Term,
    Kill,
}

async fn end(cluster: &Cluster, index: usize, how: End) {
    match how {
        End::Term => drop(cluster.member(index).terminate().await),
        End::Kill => {
            tokio::time::sleep(AT_REST).await;
            cluster.member(index).kill9();
        }
    }
}

/// A client that may do everything, whether authentication is on or not.
async fn root(cluster: &Cluster, index: usize) -> Client {
    let client = cluster.client(index);
    eventually("root is let in", WAIT_TIMEOUT, async || {
        client.login("root", "r").await.ok()
    })
    .await;
    client
}

/// Writes old and new, deleted and compacted keys, leases with keys, users and roles.
async fn fill(client: &Client) -> i64 {
    let put = |key: String, lease| requests::leased_put(key, "value", lease);
    for id in [71, 72] {
        calls::grant(client, id, 3_600).await;
        let request = put(format!("leased{id}"), id);
        client.kv().put(request).await.expect("a put");
    }
    for n in 0..60 {
        client
            .kv()
            .put(put(format!("k{:02}", n % 17), 0))
            .await
            .expect("a put");
    }
    let request = requests::delete_range("k03", "k06");
    client.kv().delete_range(request).await.expect("a deletion");
    calls::compact(client, 40).await;
    let mut auth = client.auth();
    for (name, role) in [("root", "root"), ("alice", "reader")] {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: name[..1].to_owned(),
            options: Some(authpb::UserAddOptions::default()),
            ..Default::default()
        };
        auth.user_add(request).await.expect("a user");
        let request = pb::AuthRoleAddRequest {
            name: role.to_owned(),
        };
        auth.role_add(request).await.expect("a role");
        let request = requests::grant_role(name, role);
        auth.user_grant_role(request).await.expect("a grant");
    }
    let request = pb::AuthRoleGrantPermissionRequest {
        name: "reader".to_owned(),
        perm: Some(authpb::Permission {
            perm_type: 0,
            key: "k".into(),
            range_end: "l".into(),
        }),
    };
    auth.role_grant_permission(request)
        .await
        .expect("a permission");
    let answer = client
        .kv()
        .put(put("last".to_owned(), 0))
        .await
        .expect("a put");
    answer.into_inner().header.expect("a header").revision
}

/// All data that a member serves.
async fn everything(client: &Client, newest: i64) -> (Words, Vec<Contents>) {
    let revisions = [newest, newest - 3, 45];
    let words = words_of(client, "the member", &revisions).await;
    let mut contents = Vec::new();
    for revision in [40, 45, newest - 3, newest] {
        let seen = dump(client, revision, false, 64).await;
        contents.push(seen.unwrap_or_else(|status| panic!("at revision {revision}: {status}")));
    }
    (words, contents)
}

/// The server that created a data directory, and the servers that use it afterwards, each with how the previous one
/// ended.
#[derive(Debug, Clone, Copy)]
struct Hands {
    first: ServerKind,
    then: &'static [(ServerKind, End)],
}

/// From etcd 3.5.1 to Ferrite and back, twice, with both ways to end.
const BACK: &[Hands] = &[Hands {
    first: Etcd35,
    then: &[
        (Ferrite, End::Term),
        (Etcd35, End::Kill),
        (Ferrite, End::Kill),
        (Etcd35, End::Term),
    ],
}];

/// From 3.4 to Ferrite and on to 3.5.1, with both ways to end. There is no way back to 3.4.
const ON: &[Hands] = &[
    Hands {
        first: Etcd34,
        then: &[(Ferrite, End::Term), (Etcd35, End::Kill)],
    },
    Hands {
        first: Etcd34,
        then: &[(Ferrite, End::Kill), (Etcd35, End::Term)],
    },
];

/// Passes a member's data directory from server to server.
async fn hand_on(cluster: &Cluster, newest: i64, hands: Hands) {
    let before = everything(&root(cluster, 0).await, newest).await;
    for &(kind, left) in hands.then {
        end(cluster, 0, left).await;
        let more: &[&str] = if kind == Ferrite { &[HOLD] } else { &[] };
        cluster.member(0).start_as_with(kind, more);
        cluster.member(0).ready(WAIT_TIMEOUT).await;
        let client = root(cluster, 0).await;
        let after = everything(&client, newest).await;
        assert_eq!(before, after, "after {left:?}, in {kind:?}");
        // Writes more, so that this server leaves data of its own.
        for n in 0..30 {
            let request = requests::put(format!("later{n}"), format!("{kind:?}"));
            eventually("a put is taken", WAIT_TIMEOUT, async || {
                client.kv().put(request.clone()).await.ok()
            })
            .await;
        }
    }
}

async fn one(builder: Builder, hands: Hands) -> (Cluster, i64) {
    let cluster = builder.kinds(&[hands.first]).start().await;
    let newest = fill(&cluster.client(0)).await;
    (cluster, newest)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_3_5_directory_with_leases_users_roles_and_alarms_is_served() {
    let _turn = beside_others().await;
    for hands in BACK {
        leases_users_roles_and_alarms(*hands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR, ETCD_34"]
async fn a_3_4_directory_with_leases_users_roles_and_alarms_is_served() {
    let _turn = beside_others().await;
    for hands in ON {
        leases_users_roles_and_alarms(*hands).await;
    }
}

async fn leases_users_roles_and_alarms(hands: Hands) {
    let (cluster, newest) = one(Cluster::builder(), hands).await;
    let client = cluster.client(0);
    for member_id in [7, 8] {
        let request = requests::alarm(
            pb::alarm_request::AlarmAction::Activate,
            member_id,
            pb::AlarmType::Nospace,
        );
        calls::alarm(&client, request).await;
    }
    let before = everything(&client, newest).await;
    assert_eq!(before.0.alarms, [(7, 1), (8, 1)]);
    end(&cluster, 0, End::Kill).await;
    cluster.member(0).start_as_with(Ferrite, &[HOLD]);
    cluster.member(0).ready(WAIT_TIMEOUT).await;
    let ferrite = cluster.client(0);
    assert_eq!(before, everything(&ferrite, newest).await);
    for member_id in [7, 8] {
        let request = requests::alarm(
            pb::alarm_request::AlarmAction::Deactivate,
            member_id,
            pb::AlarmType::Nospace,
        );
        calls::alarm(&ferrite, request).await;
    }
    hand_on(&cluster, newest, hands).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_3_5_directory_with_authentication_is_served() {
    let _turn = beside_others().await;
    for hands in BACK {
        authentication_on(*hands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR, ETCD_34"]
async fn a_3_4_directory_with_authentication_is_served() {
    let _turn = beside_others().await;
    for hands in ON {
        authentication_on(*hands).await;
    }
}

async fn authentication_on(hands: Hands) {
    let (cluster, newest) = one(Cluster::builder(), hands).await;
    let request = pb::AuthEnableRequest {};
    cluster
        .client(0)
        .auth()
        .auth_enable(request)
        .await
        .expect("on");
    hand_on(&cluster, newest, hands).await;
    let stranger = dump(&cluster.client(0), 0, false, 64).await;
    assert!(stranger.is_err(), "authentication went off: {stranger:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_defragmented_3_5_directory_with_snapshots_and_a_wal_dir_is_served() {
    let _turn = beside_others().await;
    for hands in BACK {
        snapshots_the_log_elsewhere_and_after_a_defragmentation(*hands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR, ETCD_34"]
async fn a_defragmented_3_4_directory_with_snapshots_and_a_wal_dir_is_served() {
    let _turn = beside_others().await;
    for hands in ON {
        snapshots_the_log_elsewhere_and_after_a_defragmentation(*hands).await;
    }
}

async fn snapshots_the_log_elsewhere_and_after_a_defragmentation(hands: Hands) {
    let wal = tempfile::tempdir().expect("a folder");
    let elsewhere = format!("--wal-dir={}", wal.path().join("log").display());
    let builder = Cluster::builder()
        .snapshot_count(20)
        .extra_args(&[&elsewhere]);
    let (cluster, newest) = one(builder, hands).await;
    let request = pb::DefragmentRequest {};
    let client = cluster.client(0);
    client
        .maintenance()
        .defragment(request)
        .await
        .expect("defragmented");
    assert!(!cluster.member(0).data_dir().join("member/wal").exists());
    hand_on(&cluster, newest, hands).await;
    assert!(!cluster.member(0).data_dir().join("member/wal").exists());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_3_5_directory_with_several_log_segments_is_served() {
    let _turn = beside_others().await;
    for hands in BACK {
        several_segments_of_log(*hands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long run, needs ETCD_35_DIR, ETCD_34"]
async fn a_3_4_directory_with_several_log_segments_is_served() {
    let _turn = beside_others().await;
    for hands in ON {
        several_segments_of_log(*hands).await;
    }
}

async fn several_segments_of_log(hands: Hands) {
    let (cluster, newest) = one(Cluster::builder(), hands).await;
    let client = cluster.client(0);
    for n in 0..70_u8 {
        let request = requests::put("large", vec![n; 1 << 20]);
        client.kv().put(request).await.expect("a put");
    }
    let request = requests::delete("large");
    client.kv().delete_range(request).await.expect("a deletion");
    for key in ["a", "b", "c"] {
        crate::put(&client, key, "v").await;
    }
    let segments = std::fs::read_dir(cluster.member(0).data_dir().join("member/wal"))
        .expect("a folder")
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().ends_with(".wal"))
        .count();
    assert!(segments > 1, "{segments}");
    hand_on(&cluster, newest + 74, hands).await;
}

/// The data directories of a learner, and of the voter beside it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_3_5_directory_with_a_learner_is_served() {
    let _turn = beside_others().await;
    for hands in BACK {
        a_learner(*hands).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR, ETCD_34"]
async fn a_3_4_directory_with_a_learner_is_served() {
    let _turn = beside_others().await;
    for hands in ON {
        a_learner(*hands).await;
    }
}

async fn a_learner(hands: Hands) {
    let (cluster, newest) = one(Cluster::builder(), hands).await;
    let mut ports = Ports::default();
    let peer = format!("http://127.0.0.1:{}", ports.take());
    let request = requests::add_learner(peer);
    let added = cluster.client(0).cluster().member_add(request).await;
    let id = added
        .expect("added")
        .into_inner()
        .member
        .expect("a member")
        .id;
    hand_on(&cluster, newest, hands).await;
    let list = root(&cluster, 0)
        .await
        .cluster()
        .member_list(pb::MemberListRequest { linearizable: true })
        .await;
    let list = list.expect("a list").into_inner().members;
    assert!(
        list.iter()
            .any(|member| member.id == id && member.is_learner),
        "{list:?}"
    );
}

/// A follower is killed while it receives a snapshot from a leader of either kind; then the other kind starts on
/// its data directory.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs ETCD_35_DIR"]
async fn a_directory_with_a_partly_received_snapshot_is_served() {
    let _turn = beside_others().await;
    for (first, second) in [(Etcd35, Ferrite), (Ferrite, Etcd35)] {
        let cluster = Cluster::builder()
            .kinds(&[Ferrite, first, Ferrite])
            .snapshot_count(100)
            .catchup_entries(10)
            .extra_args_of(Ferrite, &[HOLD])
            .start()
            .await;
        // Enough data for the transfer to take a while.
        for n in 0..24_u8 {
            let request = requests::put("large", vec![n; 1 << 20]);
            cluster.client(0).kv().put(request).await.expect("a put");
        }
        let request = requests::delete("large");
        let deleted = cluster.client(0).kv().delete_range(request).await;
        deleted.expect("a deletion");
        let member = cluster.member(1);
        tokio::time::sleep(AT_REST).await;
        member.kill9();
        let load = Workload::new().start(&cluster);
        load.wait_for(400).await;
        let history = load.stop().await;
        let snap = member.data_dir().join("member/snap");
        let coming = || {
            let names = std::fs::read_dir(&snap).into_iter().flatten().flatten();
            let mut names = names.map(|entry| entry.file_name().to_string_lossy().into_owned());
            names.any(|name| name.starts_with("tmp") || name.ends_with(".snap.db"))
        };
        member.start();
        wait_until("a database is coming in", async || coming()).await;
        member.kill9();
        member.start_as_with(second, &[]);
        member.ready(WAIT_TIMEOUT).await;
        history.check(&cluster).await;
        eprintln!("killed as {first:?} while it received, went on as {second:?}");
    }
}
