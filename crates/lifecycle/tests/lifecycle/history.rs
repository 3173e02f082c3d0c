//! Which entry defines the mark of a history.

use ferrite_lifecycle::history::mark_of;
use ferrite_membership::{Cluster, Member};
use ferrite_proto::MemberId;

/// Whether member 1 takes a mark from its own publication, if none of these members has published itself.
fn defines_mark(members: &[u64], removed: &[u64]) -> bool {
    let members = members.iter().map(|id| Member {
        id: MemberId(*id),
        ..Member::default()
    });
    let mut before = Cluster::from_members(7, members);
    before.removed.extend(removed.iter().copied().map(MemberId));
    let mut after = before.clone();
    let published = after.set_attributes(MemberId(1), "a".into(), vec!["http://a:1".into()]);
    published.expect("a member");
    mark_of(MemberId(1), &before, &after, b"entry").is_some()
}

#[test]
fn a_history_gets_no_second_mark_after_its_published_members_were_removed() {
    assert!(defines_mark(&[1, 2, 3], &[]), "a bootstrap");
    assert!(
        defines_mark(&[1], &[2, 3]),
        "--force-new-cluster after a restore"
    );
    assert!(!defines_mark(&[1, 2], &[3]));
}
