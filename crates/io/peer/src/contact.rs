//! Decides from the connections with a member whether its process seems to have ended.
//!
//! The kernel closes all sockets of a process that ends: its listener, the connections that it accepted, and those that it
//! opened. A proxy that restarts, or a firewall in one direction, leaves some of them open. A firewall in both directions
//! looks like an ended process, so the result is a reason for an early election and never a proof.

use ferrite_injected_bugs::injected_bug;

/// The state of the connections with one member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contact {
    /// The last attempt to connect to the member failed at once.
    pub is_refused: bool,
    /// A stream that this member opened is open.
    pub has_dialed_stream: bool,
    /// A stream that the other member opened is open.
    pub has_accepted_stream: bool,
}

impl Contact {
    /// Whether the member's process seems to have ended.
    pub fn seems_stopped(self) -> bool {
        let has_accepted_stream = self.has_accepted_stream && !injected_bug!("refusal-ends-leader");
        self.is_refused && !self.has_dialed_stream && !has_accepted_stream
    }
}
