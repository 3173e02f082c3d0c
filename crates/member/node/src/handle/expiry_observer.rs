//! Tells the server about the keys that expire, which no client's request deletes.

use super::Node;
use crate::state::ExpiryObserver;

impl Node {
    /// Sets the function that is told about each expired lease. Only the first call has an effect.
    pub fn observe_expiries(&self, observer: ExpiryObserver) {
        self.0.expiry_observer.get_or_init(|| observer);
    }

    pub(crate) fn expiry_observer(&self) -> Option<ExpiryObserver> {
        self.0.expiry_observer.get().copied()
    }
}
