//! The data directories that releases of Ferrite have stored still open.
//!
//! Each cluster had `--snapshot-count=20`. It has put `key0` to `key29`, deleted `key0` and changed `key1`. Later it was killed.
//! Those of 0.4.0 had three machines with `--join`, whose peer ports follow each other on `127.0.0.1`.

use std::fs::File;
use std::path::Path;

use ferrite_testkit::ServerKind::{self, Ferrite, Witness};
use ferrite_testkit::{Cluster, WAIT_TIMEOUT, calls, lock_file, put_until_accepted, run};

use crate::membership::by_join::{machines, survey, utl_succeeds, vote};
use crate::{beside_others, get};

fn unpack(name: &str, to: &Path) {
    let archive = xtask::root().join(format!("testing/testkit/tests/fixtures/{name}.tar.gz"));
    let arguments: [&Path; 4] = ["-xzf".as_ref(), &archive, "-C".as_ref(), to];
    assert_eq!(
        run("tar".as_ref(), &arguments, WAIT_TIMEOUT).code(),
        Some(0)
    );
}

async fn has_all_writes(cluster: &Cluster, at: usize) {
    let client = cluster.client(at);
    put_until_accepted(&client, "later").await;
    assert_eq!(get(&client, "key0").await, None);
    assert_eq!(get(&client, "key1").await.as_deref(), Some("changed"));
    for number in 2..30 {
        let value = get(&client, &format!("key{number}")).await;
        assert_eq!(value, Some(format!("value{number}")));
    }
}

/// Starts the machines of an archive on the peer ports from `first_port`. The stored memberships name these ports. They lie above
/// those of the test kit and below the ephemeral ones, and the returned lock reserves them.
fn start_stored(name: &str, first_port: usize, kinds: [ServerKind; 3]) -> (File, Cluster) {
    let lock = lock_file(std::env::temp_dir().join("ferrite-testkit-ports"), name);
    let cluster = machines(3).heartbeat_ms(40).election_ms(400).build();
    unpack(name, cluster.scratch());
    let urls = [0, 1, 2].map(|at| format!("http://127.0.0.1:{}", first_port + at));
    for (at, url) in urls.iter().enumerate() {
        let flags = [
            "--join",
            &urls.join(","),
            "--listen-peer-urls",
            url,
            "--initial-advertise-peer-urls",
            url,
        ];
        cluster.member(at).start_as_with(kinds[at], &flags);
    }
    (lock, cluster)
}

#[tokio::test]
async fn the_directory_of_a_killed_member_of_0_3_has_all_writes() {
    let _shared = beside_others().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    unpack("ferrite-0.3.0", dir.path());
    let builder = Cluster::builder().members(1).data_from(0, dir.path());
    has_all_writes(&builder.start().await, 0).await;
}

#[tokio::test]
async fn two_sites_of_0_4_keep_their_ids_and_their_witness_votes() {
    const IDS: [u64; 3] = [
        0x638f_f6a5_95ec_ba12,
        0x6720_4b37_4125_a734,
        0x6adc_c7ae_64aa_1269,
    ];
    let _shared = beside_others().await;
    let kinds = [Ferrite, Ferrite, Witness];
    let (_ports, cluster) = start_stored("ferrite-0.4.0-witness", 31400, kinds);
    for at in [0, 1] {
        has_all_writes(&cluster, at).await;
    }
    let members = calls::members(&cluster.client(0)).await;
    assert!(members.iter().map(|it| it.id).eq(IDS), "{members:?}");
    cluster.move_leader(0).await;
    cluster.member(1).kill9();
    put_until_accepted(&cluster.client(0), "with the witness").await;
}

/// All voters had agreed to move from the ports at 31410, and the log has the new address of one.
#[tokio::test]
async fn a_cluster_of_0_4_in_the_middle_of_a_move_is_recovered_without_a_loss() {
    let _shared = beside_others().await;
    let (_ports, cluster) = start_stored("ferrite-0.4.0-move", 31420, [Ferrite; 3]);
    assert!(survey(&cluster, 0, 3).await["loss"].is_null());
    utl_succeeds(&cluster, 0, "recover").await;
    vote(&cluster, &[0, 1, 2]).await;
    for at in 0..3 {
        has_all_writes(&cluster, at).await;
    }
}

/// The third machine is empty. Its voter has a URL `unix://vacated-...`, and its successor is a learner that has not started.
#[tokio::test]
async fn a_cluster_of_0_4_in_the_middle_of_a_rejoin_completes_it() {
    let _shared = beside_others().await;
    let (_ports, cluster) = start_stored("ferrite-0.4.0-rejoin", 31430, [Ferrite; 3]);
    let ids = vote(&cluster, &[2, 0, 1]).await;
    assert!(!ids.contains(&0xaa89_8b22_14b4_52fe), "{ids:x?}");
    for at in 0..3 {
        has_all_writes(&cluster, at).await;
    }
}
