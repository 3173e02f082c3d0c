//! A long range that is sorted by value, with more bytes than the sort holds at once.

use ferrite_mvcc::kv::Selection;
use ferrite_proto::etcdserverpb::RangeRequest;
use ferrite_proto::etcdserverpb::range_request::{SortOrder, SortTarget};

use crate::common::Member;

/// Checks the order of pairs whose values share a beginning of this length. Many values are equal, or the beginning of another one.
/// With `has_others`, a tenth of the values lack that beginning.
fn check(pairs: usize, shared_bytes: usize, has_others: bool) {
    let mut member = Member::new();
    let mut expected = Vec::new();
    for n in 0..pairs {
        let key = format!("{:05}", n * 7919 % pairs);
        let value = match n % 10 {
            0 if has_others => (n % 30).to_string(),
            _ => "v".repeat(shared_bytes) + &(n * 31 % (pairs / 3)).to_string(),
        };
        member.put(&key, &value);
        expected.push((value, key));
        if n == pairs / 2 {
            member.commit_all();
        }
    }
    for (order, limit) in [(SortOrder::Ascend, pairs), (SortOrder::Descend, pairs / 4)] {
        expected.sort_by(|a, b| match order {
            SortOrder::Ascend => a.cmp(b),
            _ => (&b.0, &a.1).cmp(&(&a.0, &b.1)),
        });
        let request = RangeRequest {
            key: "0".into(),
            range_end: "1".into(),
            sort_target: SortTarget::Value as i32,
            sort_order: order as i32,
            limit: limit as i64,
            keys_only: true,
            ..RangeRequest::default()
        };
        let store = &member.store;
        let (_, mut found) = Selection::begin(store, &request)
            .unwrap()
            .run(store)
            .unwrap();
        let mut keys = Vec::new();
        while let Some(page) = found.next_decoded(store).unwrap() {
            keys.extend(page.into_iter().map(|pair| pair.key));
        }
        assert!(keys.iter().eq(expected[..limit].iter().map(|it| &it.1)));
    }
}

#[test]
fn short_values_are_sorted_and_equal_ones_keep_the_order_of_their_keys() {
    check(3_000, 7, true);
}

#[test]
fn values_with_a_long_common_beginning_are_merged_from_several_runs() {
    check(3_000, 4_000, true);
    // Only two of these fit into a merge.
    check(12, 2_000_000, true);
}

#[test]
fn a_beginning_that_all_values_share_is_skipped() {
    check(3_000, 4_000, false);
}
