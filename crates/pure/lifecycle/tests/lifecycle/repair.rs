//! The decisions of a repair.

use std::time::Duration;

use ferrite_lifecycle::repair::{
    Facts, Handover, Offer, Schedule, Step, Unfit, choose_sources, is_alarmed, next_step,
};
use ferrite_proto::{LogIndex, MemberId};

fn offer(index: LogIndex) -> Offer {
    Offer {
        index,
        bytes: 100,
        ..Offer::default()
    }
}

#[test]
fn a_start_gives_up_only_without_another_member_of_ferrite() {
    for (answer, reason, is_final) in [
        (
            Ok(Offer {
                is_alarmed: true,
                ..offer(LogIndex(9))
            }),
            "CORRUPT",
            false,
        ),
        (
            Ok(Offer {
                is_damaged: true,
                ..offer(LogIndex(9))
            }),
            "damaged too",
            false,
        ),
        (
            Ok(Offer {
                bytes: 101,
                ..offer(LogIndex(9))
            }),
            "no space",
            false,
        ),
        (Ok(offer(LogIndex::ZERO)), "no data", false),
        (Ok(offer(LogIndex(4))), "behind", false),
        (Err(Unfit::Silent("refused".into())), "refused", false),
        (Err(Unfit::OtherProgram), "offers no database", true),
    ] {
        let none = choose_sources(vec![("a".into(), answer)], LogIndex(5), 100).expect_err(reason);
        assert!(
            none.wait.reason.contains(reason) && none.is_final == is_final,
            "{none:?}"
        );
    }
}

#[test]
fn the_most_current_source_comes_first() {
    let answers = [("five", offer(LogIndex(5))), ("six", offer(LogIndex(6)))];
    let answers = answers.map(|(name, offer)| (name.to_owned(), Ok(offer)));
    assert_eq!(
        choose_sources(answers.into(), LogIndex(5), 100).expect("sources"),
        ["six", "five"]
    );
}

#[test]
fn an_alarm_without_a_member_names_all() {
    assert_eq!(
        [0, 1, 2].map(|named| is_alarmed([MemberId(named)], MemberId(1))),
        [true, true, false]
    );
}

#[test]
fn a_stalled_member_does_not_wait_for_its_compaction() {
    let facts = Facts {
        is_enabled: true,
        is_damaged: true,
        is_being_compacted: true,
        ..Facts::default()
    };
    assert!(matches!(next_step(facts), Step::Wait(_)));
    assert_eq!(
        next_step(Facts {
            is_stalled: true,
            ..facts
        }),
        Step::ReplaceDatabase
    );
}

#[test]
fn attempts_and_handovers_become_rare_and_never_end() {
    let (mut schedule, mut handover, mut handovers) =
        (Schedule::default(), Handover::default(), Vec::new());
    for now in (0..6000).map(|tick| Duration::from_millis(100 * tick)) {
        if schedule.is_due(now) {
            schedule.fail(now);
        }
        handovers.extend(handover.is_due(now, true, true).then_some(now.as_secs()));
    }
    assert!((20..30).contains(&schedule.failures()), "{schedule:?}");
    assert!(
        handovers[0] == 1 && (20..30).contains(&handovers.len()),
        "{handovers:?}"
    );
}
