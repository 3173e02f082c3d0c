//! Random flipped bits in the database and the log. Each one must be harmless, repaired or named. `FERRITE_FLIPS` sets their number.
#![allow(clippy::print_stdout)] // a long run is started for these counts

use std::collections::BTreeMap;

use ferrite_testkit::{Cluster, DirSnapshot, Member, Random, WAIT_TIMEOUT, eventually};

use super::rejoin::filled_cluster;
use super::{
    KEYS, database, etcdutl, fill, flip, head_of, listed, read, refuses_range, segment, serves_all,
};
use crate::beside_others;

fn flips(default: u64) -> u64 {
    std::env::var("FERRITE_FLIPS").map_or(default, |count| count.parse().expect("a number"))
}

/// Flips a bit of the database or the log. Half of the flips are near a zero, where there are lengths, types and references.
fn flip_at_random(member: &Member, random: &mut Random) -> String {
    let path = if random.below(2) == 0 {
        database(member)
    } else {
        segment(member)
    };
    let (bytes, is_structure) = (head_of(&path), random.below(2) == 0);
    let is_chosen = |window: &[u8]| window[0] != 0 && (!is_structure || window.contains(&0));
    let offsets: Vec<u64> = (0..)
        .zip(bytes.windows(8))
        .filter(|(_, window)| is_chosen(window))
        .map(|(at, _)| at)
        .collect();
    let (offset, bit) = (
        offsets[random.below(offsets.len() as u64) as usize] + random.below(8),
        random.below(8),
    );
    flip(&path, offset, bit);
    format!("bit {bit} of byte {offset} in {}", path.display())
}

#[tokio::test]
async fn each_flip_on_a_single_member_is_harmless_or_named() {
    let _shared = beside_others().await;
    let mut random = Random::announced("each_flip_on_a_single_member_is_harmless_or_named");
    let cluster = Cluster::builder()
        .extra_args(&["--unsafe-no-fsync"])
        .start()
        .await;
    let (member, sound) = (cluster.member(0), cluster.scratch().join("sound"));
    fill(&cluster.client(0)).await;
    member.terminate().await;
    // The zeros after the log would make each copy slow.
    let length = head_of(&segment(member)).len() as u64;
    std::fs::File::options()
        .write(true)
        .open(segment(member))
        .and_then(|file| file.set_len(length))
        .expect("a log");
    DirSnapshot::copy(member.data_dir(), &sound);
    let mut outcomes = BTreeMap::<&str, u64>::new();
    for _ in 0..flips(40) {
        std::fs::remove_dir_all(member.data_dir()).expect("a data directory");
        DirSnapshot::copy(&sound, member.data_dir());
        let flipped = flip_at_random(member, &mut random);
        let is_verified = etcdutl(&["verify"], member.data_dir()).code() == Some(0);
        member.start();
        let has_ended = eventually(&flipped, WAIT_TIMEOUT, async || {
            let has_ended = member.exited().is_some();
            (has_ended || member.log_contains("ready to serve client requests"))
                .then_some(has_ended)
        })
        .await;
        let outcome = if has_ended {
            "named at the start"
        } else if refuses_range(member).await {
            "named at a read"
        } else {
            let client = cluster.client(0);
            for n in 0..KEYS {
                read(&client, n).await.expect(&flipped);
            }
            "harmless"
        };
        member.kill9();
        let log = member.log();
        assert!(
            !has_ended || log.contains("damaged") || log.contains("wal: "),
            "{flipped}: {log}"
        );
        assert!(
            outcome == "harmless" || !is_verified,
            "etcdutl verify misses {flipped}: {log}"
        );
        *outcomes.entry(outcome).or_default() += 1;
    }
    println!("{outcomes:?}");
    assert!(outcomes.len() > 1, "{outcomes:?}");
}

#[tokio::test]
async fn a_cluster_heals_from_each_flip() {
    let _shared = beside_others().await;
    let mut random = Random::announced("a_cluster_heals_from_each_flip");
    let cluster = filled_cluster(
        Cluster::builder()
            .members(3)
            .extra_args(&["--scrub-interval=200ms"]),
    )
    .await;
    let member = cluster.member(2);
    for _ in 0..flips(100).div_ceil(25) {
        member.kill9();
        println!("{}", flip_at_random(member, &mut random));
        member.start();
        eventually("a scrub finds nothing", WAIT_TIMEOUT, async || {
            let is_sound = member.log_contains(r#""damaged-files":0"#);
            listed(&cluster, 0, member)
                .await
                .filter(|listed| is_sound && !listed.is_learner)
        })
        .await;
        serves_all(&cluster, 2).await;
    }
    cluster.hash_kv_all(cluster.wait_healthy().await).await;
}
