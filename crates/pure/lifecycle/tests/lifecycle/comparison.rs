//! What a member concludes from the hashes of the others.

use std::time::Duration;

use ferrite_lifecycle::comparison::{Answer, Round, Schedule, Span, Verdict};
use ferrite_proto::MemberId;

/// A round of a voter with the data `a`, and one letter for each other voter: its data, in upper case for a copy; `-` for silence;
/// `e` for etcd; `<` if it has only the revisions 3 to 7.
fn round(others: &str) -> Round {
    let answer = |letter: u8| match letter {
        b'-' => Answer::Silent,
        b'e' => Answer::OtherProgram,
        b'<' => Answer::Has(Span { from: 3, to: 7 }),
        _ => Answer::Hashed {
            hash: letter.to_ascii_lowercase().into(),
            is_copy: letter.is_ascii_uppercase(),
        },
    };
    Round {
        own: b'a'.into(),
        is_voter: true,
        answers: (1..)
            .map(MemberId)
            .zip(others.bytes().map(answer))
            .collect(),
    }
}

fn ids(ids: &[u64]) -> Vec<MemberId> {
    ids.iter().copied().map(MemberId).collect()
}

#[test]
fn only_a_majority_of_all_voters_outvotes_a_member() {
    for (others, verdict, may_be_outvoted) in [
        ("", Verdict::Agreed, false),
        ("a-", Verdict::Agreed, false),
        ("Ab", Verdict::Agreed, false),
        ("bb", Verdict::Outvoted(ids(&[1, 2])), true),
        ("bcbb", Verdict::Outvoted(ids(&[1, 3, 4])), true),
        ("b", Verdict::Disputed(ids(&[1])), false),
        ("b-", Verdict::Disputed(ids(&[1])), true),
        ("b<", Verdict::Disputed(ids(&[1])), true),
        ("be", Verdict::Disputed(ids(&[1])), false),
        ("bc", Verdict::Disputed(ids(&[1, 2])), false),
        ("bB", Verdict::Disputed(ids(&[1, 2])), false),
        ("bba", Verdict::Disputed(ids(&[1, 2])), false),
        ("bb--", Verdict::Disputed(ids(&[1, 2])), true),
        ("--", Verdict::Unknown, true),
        ("e-", Verdict::Unknown, false),
        ("-", Verdict::Unknown, false),
    ] {
        let round = round(others);
        let found = (round.verdict(), round.may_be_outvoted());
        assert_eq!(found, (verdict, may_be_outvoted), "{others:?}");
    }
}

#[test]
fn a_learner_needs_two_voters_against_it_and_does_not_count_for_itself() {
    let verdict = |others| {
        let learner = Round {
            is_voter: false,
            ..round(others)
        };
        learner.verdict()
    };
    assert_eq!(verdict("a"), Verdict::Agreed);
    assert_eq!(verdict("b"), Verdict::Disputed(ids(&[1])));
    assert_eq!(verdict("abb"), Verdict::Outvoted(ids(&[2, 3])));
    assert_eq!(verdict("a--"), Verdict::Unknown);
}

#[test]
fn silence_ends_no_difference() {
    for others in ["bb", "b-"] {
        let earlier = round(others).verdict();
        for later in ["--", "b-", "e-"] {
            assert_eq!(earlier.clone().updated_by(&round(later)), earlier);
        }
        assert_eq!(earlier.clone().updated_by(&round("a-")), Verdict::Agreed);
        assert_eq!(earlier.updated_by(&round("ee")), Verdict::Unknown);
    }
    assert!(round("ae").is_unanimous());
    assert!(!round("a-").is_unanimous() && !round("ab").is_unanimous());
}

#[test]
fn a_span_is_narrowed_only_if_no_member_has_hashed_it() {
    let narrowed = |others, from, to| round(others).next_span(Span { from, to });
    assert_eq!(narrowed("<-", 0, 9), Some(Span { from: 3, to: 7 }));
    assert_eq!(narrowed("<b", 0, 9), None);
    assert_eq!(narrowed("--", 0, 9), None);
}

#[test]
fn a_member_without_a_common_revision_compares_those_of_the_others() {
    for (from, to, is_beyond) in [(0, 2, false), (8, 9, true)] {
        let (round, span) = (round("<<"), Span { from, to });
        assert_eq!(round.next_span(span), Some(Span { from: 3, to: 7 }));
        assert_eq!(round.is_beyond_others(span), is_beyond);
    }
}

#[test]
fn missing_answers_are_asked_for_soon_and_large_stores_rarely() {
    let (mut schedule, minute) = (Schedule::default(), Duration::from_secs(60));
    let mut pause = |others, work| schedule.pause(Some(&round(others)), work);
    let pauses = Vec::from_iter((0..200).map(|_| pause("b-", Duration::ZERO)));
    assert!(pauses[0] < Duration::from_secs(1) && pauses[199] == minute);
    assert_eq!(pause("a-", Duration::ZERO), minute);
    assert_eq!(pause("b-", Duration::ZERO), pauses[0]);
    assert!(pause("aa", Duration::from_secs(1)) > 5 * minute);
}
