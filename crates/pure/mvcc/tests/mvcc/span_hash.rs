//! The hash that members of Ferrite compare.

use ferrite_mvcc::{Error, SpanHash};

use crate::common::Member;

fn hash(member: &Member, from: i64, to: i64) -> Result<u64, Error> {
    let mut scan = SpanHash::new(member.store.epoch(), from, to);
    loop {
        if let Some(hash) = scan.step(&member.store)? {
            return Ok(hash);
        }
    }
}

/// A store with more versions than one step takes. The put of this revision has a wrong value.
fn member(wrong: i64) -> Member {
    let mut member = Member::new();
    for revision in 2..=3_000 {
        let value = if revision == wrong { "9000" } else { "1000" };
        let written = match revision % 10 {
            0 => member.delete(&format!("k{}", (revision - 1) % 700)),
            _ => member.put(&format!("k{}", revision % 700), value),
        };
        assert_eq!(written, revision);
    }
    member
}

#[test]
fn compactions_restarts_and_later_writes_do_not_change_the_hash() {
    let (plain, mut other) = (member(0), member(0));
    other.put("later", "");
    // Revision 1,500 is a deletion.
    for from in [999, 1_500, 3_000] {
        let expected = hash(&plain, from, 3_000);
        other.store.compact(from).unwrap();
        assert_eq!(hash(&other, from, 3_000), expected);
        other.finish_compactions();
        assert_eq!(hash(&other, from, 3_000), expected);
        other.restart();
        assert_eq!(hash(&other, from, 3_000), expected);
        assert_eq!(hash(&other, from - 1, 3_000), Err(Error::Compacted));
    }
    assert_eq!(hash(&plain, 0, 3_001), Err(Error::FutureRevision));
}

#[test]
fn a_wrong_value_changes_the_hash_of_each_span_in_which_it_can_be_read() {
    // Revision 1,701 replaces the wrong value.
    let (right, wrong) = (member(0), member(1_001));
    for (from, to, differs) in [
        (-1, 1_000, false),
        (-1, 1_001, true),
        (1_001, 1_001, true),
        (1_700, 3_000, true),
        (1_701, 3_000, false),
    ] {
        let hashes = [&right, &wrong].map(|member| hash(member, from, to).unwrap());
        assert_eq!(hashes[0] != hashes[1], differs, "{from} to {to}");
    }
}
