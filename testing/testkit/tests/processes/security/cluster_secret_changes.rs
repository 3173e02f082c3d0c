//! A running cluster adopts the cluster secret, and rotates it, by the steps of `docs/run/tls.md`.

use std::fs;
use std::path::Path;

use ferrite_client::tls::secret::{Holder, Port, SecretFile};
use ferrite_testkit::ServerKind::Ferrite;
use ferrite_testkit::{
    CertParams, Cluster, Member, Pki, WAIT_TIMEOUT, Workload, calls, put_until_accepted, wait_until,
};

use super::cluster_secret::{
    call, etcdctl, fails, holder_of, issue, new_secret, succeeds, with_secret,
};
use crate::{beside_others, get};

const READ: &str = "read the cluster secret";

/// Replaces a file of secrets, and waits until these members have read it.
async fn give(file: &Path, secrets: &[&str], members: &[Member]) {
    let count = |member: &Member| member.log().matches(READ).count();
    let before = Vec::from_iter(members.iter().map(count));
    let draft = file.with_extension("draft");
    fs::write(&draft, secrets.concat()).expect("a file");
    fs::rename(draft, file).expect("a rename");
    for (member, before) in members.iter().zip(before) {
        wait_until("the member has read the file", async || {
            count(member) > before
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_fails_no_write() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder()
        .members(3)
        .election_ms(3_000)
        .cluster_secret()
        .build();
    let directory = tempfile::tempdir().expect("a directory");
    let files = ["m0", "m1", "m2"].map(|name| directory.path().join(name));
    let (old, new) = (
        fs::read_to_string(cluster.secret_file()).expect("a secret"),
        new_secret().await,
    );
    for (member, file) in cluster.members().iter().zip(&files) {
        give(file, &[&old], &[]).await;
        member.start_once_with(&[format!("--cluster-secret-file={}", file.display())]);
    }
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
    }
    let before = cluster.leader_and_term().await;
    // Each member has its own writers, so that the followers forward writes.
    let workload = |at: usize| Workload::new().through(at).prefix(&format!("m{at}/"));
    let mut loads = Vec::from_iter((0..3).map(|at| workload(at).start(&cluster)));
    let steps: [&[&str]; 3] = [&[&old, &new], &[&new, &old], &[&new]];
    for (step, secrets) in steps.into_iter().enumerate() {
        if step == 1 {
            // The clients get new files, and connect again.
            give(cluster.secret_file(), secrets, &[]).await;
            for load in std::mem::take(&mut loads) {
                assert_eq!(load.stop().await.counts().1, 0, "writes have failed");
            }
            loads.extend((0..3).map(|at| workload(at).start(&cluster)));
        }
        for (at, file) in files.iter().enumerate() {
            give(file, secrets, &cluster.members()[at..=at]).await;
            for load in &loads {
                load.wait_for(20).await;
            }
        }
    }
    for load in loads {
        assert_eq!(load.stop().await.counts().1, 0, "writes have failed");
    }
    assert_eq!(cluster.leader_and_term().await, before);
    cluster.hash_kv_all(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_secret_loses_its_connections() {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).cluster_secret().build();
    let directory = tempfile::tempdir().expect("a directory");
    let (shared, kept) = (cluster.secret_file(), directory.path().join("kept"));
    let (old, new) = (
        fs::read_to_string(shared).expect("a secret"),
        new_secret().await,
    );
    // The retired machine shows the old secret, and trusts both.
    let (staying, retired) = (&cluster.members()[..2], cluster.member(2));
    give(&kept, &[&old, &new], &[]).await;
    give(shared, &[&new, &old], &[]).await;
    staying.iter().for_each(Member::start);
    retired.start_once_with(&[format!("--cluster-secret-file={}", kept.display())]);
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
    }
    cluster.move_leader(0).await;
    let endpoint = cluster.member(0).endpoint();
    let old_app = issue(&kept, &directory.path().join("old"), "app").await;
    let new_app = issue(shared, &directory.path().join("new"), "app").await;
    let mut config = ferrite_client::Config::new([endpoint]);
    let old_tls = ferrite_client::tls::ClientTls::new(&holder_of(&kept, Holder::Root), &["h2"]);
    config.tls = Some(old_tls.expect("a secret").into());
    let connected = ferrite_client::Client::new(config).expect("a client");
    put_until_accepted(&connected, "before").await;
    assert!(get(&cluster.client(2), "before").await.is_some());

    // A damaged file drops nothing.
    give(shared, &["nonsense"], &[]).await;
    cluster
        .member(0)
        .await_log("the cluster secret cannot be used")
        .await;
    cluster
        .member(1)
        .await_log("the cluster secret cannot be used")
        .await;
    succeeds(format!("--endpoints={endpoint} {old_app} get before")).await;

    give(shared, &[&new], staying).await;
    wait_until("the open connection ends", async || {
        calls::try_status(&connected).await.is_err()
    })
    .await;
    fails(
        format!("--endpoints={endpoint} {old_app} get before"),
        "certificate",
    )
    .await;
    succeeds(format!("--endpoints={endpoint} {new_app} put after v")).await;
    retired.await_log("lost leader").await;
    let read = format!(
        "{} get after --consistency=s",
        with_secret(retired.endpoint(), &kept)
    );
    assert_eq!(succeeds(read).await, "");
    let names = SecretFile::new(&shared.display().to_string())
        .read()
        .expect("a secret")
        .names(Port::Peer);
    assert!(cluster.member(0).log_contains(&names[0]));
}

async fn restart(member: &Member, flags: &[String]) {
    member.terminate().await;
    member.start_as_with(Ferrite, &Vec::from_iter(flags.iter().map(String::as_str)));
    member.ready(WAIT_TIMEOUT).await;
}

/// Checks that each member takes a write.
async fn all_serve(cluster: &Cluster, flags: impl Fn(&Member) -> String) {
    for member in cluster.members() {
        let put = format!("{} put k v", flags(member));
        wait_until(&put, async || etcdctl(put.clone()).await.code() == Some(0)).await;
    }
}

async fn a_plain_cluster_adopts_the_secret(joins: bool) {
    let _shared = beside_others().await;
    let cluster = Cluster::builder().members(3).start().await;
    let directory = tempfile::tempdir().expect("a directory");
    let secret = directory.path().join("secret");
    give(&secret, &[&new_secret().await], &[]).await;
    let mut common = vec![format!("--cluster-secret-file={}", secret.display())];
    let seeds = cluster
        .members()
        .iter()
        .map(|it| it.peer_url().replace("http://", ""));
    common.extend(joins.then(|| format!("--join={}", Vec::from_iter(seeds).join(","))));
    let secure = |url: &str| url.replace("http:", "https:");
    let both = |flag: &str, url: &str| format!("--{flag}={url},{}", secure(url));
    let only = |flag: &str, url: &str| format!("--{flag}={}", secure(url));
    let root = |member: &Member| with_secret(&secure(member.endpoint()), &secret);
    let ids = async || {
        let list = succeeds(format!("{} member list", root(cluster.member(0)))).await;
        Vec::from_iter(
            list.lines()
                .map(|it| Vec::from_iter(it.split(", ").map(str::to_owned))),
        )
    };
    put_until_accepted(&cluster.client(0), "before").await;

    for member in cluster.members() {
        let urls = [
            both("listen-peer-urls", member.peer_url()),
            both("listen-client-urls", member.endpoint()),
        ];
        restart(member, &[&common[..], &urls].concat()).await;
        all_serve(&cluster, |it| format!("--endpoints={}", it.endpoint())).await;
    }
    let listed = ids().await;
    for member in cluster.members() {
        let (url, other) = (member.peer_url(), cluster.member((member.index() + 1) % 3));
        let id = &listed.iter().find(|it| it[3] == url).expect("a member")[0];
        member.terminate().await;
        let update = format!(
            "{} member update {id} --peer-urls={}",
            root(other),
            secure(url)
        );
        wait_until(&update, async || {
            etcdctl(update.clone()).await.code() == Some(0)
        })
        .await;
        let urls = [
            only("listen-peer-urls", url),
            only("initial-advertise-peer-urls", url),
            only("listen-client-urls", member.endpoint()),
            only("advertise-client-urls", member.endpoint()),
        ];
        member.start_once_with(&[&common[..], &urls].concat());
        all_serve(&cluster, root).await;
    }
    for (now, before) in ids().await.iter().zip(&listed) {
        assert_eq!((&now[0], &now[3]), (&before[0], &secure(&before[3])));
    }
    let first = cluster.member(0);
    assert!(
        succeeds(format!("{} get before", root(first)))
            .await
            .contains("before")
    );
    assert_eq!(
        call(
            &secure(first.peer_url()),
            Default::default(),
            "GET /version",
            ""
        )
        .await,
        ""
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_cluster_with_static_flags_adopts_the_secret() {
    a_plain_cluster_adopts_the_secret(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_cluster_with_join_adopts_the_secret() {
    a_plain_cluster_adopts_the_secret(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_its_own_certificates_adopts_the_secret() {
    let _shared = beside_others().await;
    let directory = tempfile::tempdir().expect("a directory");
    let (pki, secret) = (
        Pki::new(directory.path(), "ca"),
        directory.path().join("secret"),
    );
    give(&secret, &[&new_secret().await], &[]).await;
    let files = pki.issue("member", &CertParams::hosts(&["127.0.0.1"]).named("member"));
    let both_ports =
        |flag: &str, value: &str| ["", "peer-"].map(|it| format!("--{it}{flag}={value}"));
    let shown = [
        both_ports("cert-file", &files.cert),
        both_ports("key-file", &files.key),
    ]
    .concat();
    let mut trusted = both_ports("trusted-ca-file", &pki.ca()).to_vec();
    trusted.push("--peer-cert-allowed-cn=member".into());
    let own = vec![format!("--cluster-secret-file={}", secret.display())];
    let builder = Cluster::builder().members(3).encrypted_peers();
    let cluster = builder.encrypted_clients(pki.client(Some(&files))).build();
    for member in cluster.members() {
        member.start_once_with(&[&shown[..], &trusted].concat());
    }
    for member in cluster.members() {
        member.ready(WAIT_TIMEOUT).await;
    }
    let old_client = format!(
        "--cacert={} --cert={} --key={}",
        pki.ca(),
        files.cert,
        files.key
    );
    for (flags, client) in [
        ([&own[..], &shown, &trusted].concat(), &old_client[..]),
        (
            [&own[..], &trusted].concat(),
            &format!("--cacert={}", pki.ca()),
        ),
        (own.clone(), ""),
    ] {
        for member in cluster.members() {
            restart(member, &flags).await;
            all_serve(&cluster, |it| {
                format!("{} {client}", with_secret(it.endpoint(), &secret))
            })
            .await;
        }
    }
    let root = with_secret(cluster.member(0).endpoint(), &secret);
    fails(format!("{root} {old_client} get k"), "certificate").await;
}
