//! When a member that has missed `member update` keeps its ID.

use ferrite_lifecycle::answer::Answers;
use ferrite_lifecycle::join::place::News;
use ferrite_proto::MemberId;

use crate::processes::{answer, log, urls, voters};

#[test]
fn only_a_voter_with_a_newer_membership_tells_of_an_update() {
    let (own, updated) = (log(1, &voters(&[1, 2, 3]), (2, 9)), voters(&[11, 2, 3]));
    let news = |cluster, index| {
        let answers = Answers::from([answer(2, &log(2, cluster, (2, index)))]);
        own.news(&urls(11), &answers)
    };
    assert_eq!(news(&updated, 10), News::Updated);
    assert_eq!(news(&updated, 8), News::None, "an update that was undone");
    assert_eq!(news(&own.applied, 10), News::None);
    let mut of_learner = updated.clone();
    (of_learner.members.entry(MemberId(2))).and_modify(|it| it.is_learner = true);
    assert_eq!(news(&of_learner, 10), News::None);
}

#[test]
fn a_copy_at_the_updated_address_waits_while_its_original_runs() {
    let (own, updated) = (log(1, &voters(&[1, 2, 3]), (2, 9)), voters(&[11, 2, 3]));
    let answers = Answers::from([1, 2].map(|id| answer(id, &log(id, &updated, (2, 10)))));
    assert_eq!(
        own.news(&urls(11), &answers),
        News::Occupied(urls(1).concat())
    );
}
