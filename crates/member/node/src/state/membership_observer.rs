//! Reports applied changes of the membership. The observer belongs to the process, so it is set before any member applies an entry.

use std::sync::OnceLock;

use ferrite_membership::Change;
use ferrite_proto::LogIndex;

/// Takes the index of an entry and its change. It runs on the apply thread, and must not block.
pub type MembershipObserver = fn(LogIndex, &Change);

static OBSERVER: OnceLock<MembershipObserver> = OnceLock::new();

/// Sets the function that is told each change. Only the first call has an effect.
pub fn set(observer: MembershipObserver) {
    OBSERVER.get_or_init(|| observer);
}

pub(crate) fn tell(index: LogIndex, change: &Change) {
    if let Some(observer) = OBSERVER.get() {
        observer(index, change);
    }
}
