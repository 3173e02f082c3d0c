//! A running witness. `ferrite-witness` decides; this connects it to the disk, the clock and the other members.

mod handler;
mod run;
mod stage;

pub use run::{End, WitnessNode};
pub use stage::WitnessStage;
