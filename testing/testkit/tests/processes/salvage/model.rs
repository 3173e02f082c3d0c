//! Random requests, a kill, and random damage. The model is the map of pairs that the member has served last.

use ferrite_testkit::{Random, requests};

use super::*;
use crate::beside_others;

/// Number of damaged copies of one history.
const ROUNDS: usize = 80;
const LEASES: u64 = 5;

/// Sends random requests. Some are refused, as the salvage must refuse them too.
async fn write(cluster: &Cluster, random: &mut Random, requests: usize) {
    let client = cluster.client(0);
    for _ in 0..requests {
        let [name, other] = [(); 2].map(|()| key(random.below(120) as usize));
        // Some values need overflow pages.
        let length = if random.below(20) == 0 { 9000 } else { 300 };
        let value = format!(
            "{:016x}{}",
            random.number(),
            "x".repeat(random.below(length) as usize)
        );
        let id = 1 + random.below(LEASES) as i64;
        let plain = requests::put(&name, &value);
        let _refused = match random.below(20) {
            0..=2 => client
                .kv()
                .delete_range(requests::delete(name))
                .await
                .map(drop),
            3 => client
                .lease()
                .lease_grant(pb::LeaseGrantRequest { id, ttl: 3600 })
                .await
                .map(drop),
            4 => client
                .lease()
                .lease_revoke(pb::LeaseRevokeRequest { id })
                .await
                .map(drop),
            5 | 6 => client
                .kv()
                .put(pb::PutRequest { lease: id, ..plain })
                .await
                .map(drop),
            7 => client
                .kv()
                .put(pb::PutRequest {
                    ignore_value: true,
                    value: Default::default(),
                    ..plain
                })
                .await
                .map(drop),
            kind @ 8..=11 => {
                let range = client.kv().range(requests::get(&other)).await;
                let seen = range
                    .expect("a range")
                    .into_inner()
                    .kvs
                    .pop()
                    .unwrap_or_default();
                let (result, with) = match kind {
                    8 => (
                        CompareResult::Equal,
                        TargetUnion::ModRevision(seen.mod_revision),
                    ),
                    9 => (CompareResult::Equal, TargetUnion::Value(seen.value)),
                    10 => (CompareResult::NotEqual, TargetUnion::Value("8".into())),
                    _ => (CompareResult::Less, TargetUnion::Value("8".into())),
                };
                client
                    .kv()
                    .txn(put_if(compare(&other, result, with), &name, &value))
                    .await
                    .map(drop)
            }
            _ => client.kv().put(plain).await.map(drop),
        };
    }
}

/// Damages a file at one place, and describes how.
fn damage(bytes: &mut Vec<u8>, random: &mut Random) -> String {
    let at = random.below(bytes.len() as u64) as usize;
    let (sector, page) = (at - at % SECTOR, at - at % PAGE);
    let kind = random.below(12);
    match kind {
        0 | 1 => bytes[at] ^= 1 << random.below(8),
        2 | 3 => bytes[sector..][..SECTOR].fill(0),
        4 | 5 => bytes[sector..][..SECTOR].fill_with(|| random.number() as u8),
        6 => bytes[page..][..SECTOR].fill(0),
        7 => bytes[page..][..PAGE].fill(0),
        8 => bytes
            .chunks_mut(PAGE)
            .filter(|page| page[2..10] == [0, 0, 0, 0, 0, 0, 1, 0])
            .for_each(|branch| branch.fill(0)),
        9 => bytes[at % 2 * PAGE..][..PAGE].fill(0),
        10 => bytes[..2 * PAGE].fill(0),
        _ => bytes.truncate(bytes.len() - PAGE),
    }
    format!("kind {kind} at byte {at}")
}

/// Compares the keys of a result with the model. Returns how many are lost.
fn check(model: &Pairs, found: &Pairs, report: &str, case: &str) -> usize {
    let (lost, doubtful) = (named(report, "lost"), named(report, "doubtful"));
    let is_exact = !report.contains("without the index file");
    assert!(!is_exact || doubtful.is_empty(), "{case}");
    let content = |pair: &KeyValue| (pair.value.clone(), pair.lease);
    for (key, pair) in found.iter().filter(|(key, _)| !doubtful.contains(*key)) {
        assert!(
            !lost.contains(key) && model.get(key).map(content) == Some(content(pair)),
            "{key} is wrong: {case}"
        );
    }
    for key in model
        .keys()
        .filter(|key| is_exact && !found.contains_key(*key))
    {
        assert!(lost.contains(key), "{key} is missing and not named: {case}");
    }
    lost.len()
}

#[tokio::test]
async fn each_key_is_kept_or_named_and_no_old_state_returns() {
    let _shared = beside_others().await;
    let mut random = Random::announced("salvage::model");
    let cluster = Cluster::builder().start().await;
    let member = cluster.member(0);
    success(etcdctl(member, "user add alice --no-password"));
    write(&cluster, &mut random, 400).await;
    success(etcdctl(member, "compaction --physical 100"));
    drop_copies(&cluster).await;
    start(member, &[]).await;
    write(&cluster, &mut random, 30).await;
    member.terminate().await;
    start_without_commits(member).await;
    write(&cluster, &mut random, 50).await;
    let model = served(&cluster).await;
    member.kill9();

    let users = records(&database(member.data_dir()), "authUsers");
    let dir = cluster.scratch().join("copy");
    let (path, mut lost, mut refused) = (database(&dir), 0, 0);
    for round in 0..ROUNDS {
        copy_member(member.data_dir(), &dir);
        let has_index = round % 3 > 0;
        if !has_index {
            std::fs::remove_file(dir.join("member/index")).expect("an index file");
        }
        let mut places = Vec::new();
        for _ in 0..if round % 4 == 0 { 3 } else { 1 } {
            edit(&path, |bytes| places.push(damage(bytes, &mut random)));
        }
        let (damaged, outcome) = (read(&path), salvage(&dir));
        let (report, case) = (
            &outcome.stdout,
            format!("round {round}, {places:?}: {}", outcome.text()),
        );
        if outcome.code() != Some(0) {
            // With the index file, no single fault is a reason to refuse.
            assert!(
                outcome.code() == Some(1)
                    && read(&path) == damaged
                    && (!has_index || places.len() > 1),
                "{case}"
            );
            refused += 1;
        } else if report.contains("cannot be located") {
            assert!(stored(&path).len() > model.len() / 2, "{case}");
        } else if report.contains("is accepted") {
            lost += check(&model, &stored(&path), report, &case);
            assert_eq!(records(&path, "authUsers"), users, "{case}");
            for (key, pair) in model
                .iter()
                .filter(|(key, _)| has_index && report.contains(&format!("{key}\": its value")))
            {
                assert!(
                    offsets(&damaged, &pair.encode_to_vec()).is_empty(),
                    "{key} was sound: {case}"
                );
            }
        }
    }
    assert!(
        lost > 0 && refused < ROUNDS / 4,
        "{lost} keys lost, {refused} refusals"
    );
}

/// With the earlier meta page, the log repeats the put, and only the abandoned commit has its value.
#[tokio::test]
async fn a_value_is_taken_from_another_revision_of_its_key() {
    let _shared = beside_others().await;
    let cluster = filled(Cluster::builder()).await;
    let (member, name) = (cluster.member(0), key(100));
    let first = served(&cluster).await[&name].encode_to_vec();
    drop_copies(&cluster).await;
    start_without_commits(member).await;
    success(etcdctl(member, &format!("put --ignore-value {name}")));
    member.terminate().await;
    let dir = cluster.scratch().join("copy");
    for meta in 0..2 {
        copy_member(member.data_dir(), &dir);
        edit(&database(&dir), |bytes| {
            for at in offsets(bytes, &first) {
                bytes[at..][..first.len()].fill(0);
            }
            bytes[meta * PAGE..][..PAGE].fill(0);
        });
        let report = success(salvage(&dir));
        let kept = stored(&database(&dir)).remove(&name).map(|it| it.value);
        assert_eq!(kept, Some(value(100).into()), "{report}");
    }
}
