//! A running witness. `ferrite-witness` decides; this connects it to the disk, the clock and the other members.

mod disk_watch;
mod handler;
mod one_copy;
mod run;
mod stage;

pub use disk_watch::STALLED_DISK;
pub use run::{End, WitnessNode};
pub use stage::WitnessStage;

/// At this path of its peer port, a witness lists the IDs of the members that are connected to it.
pub const LINKS_PATH: &str = "/ferrite/witness";
