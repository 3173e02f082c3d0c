//! Finds damaged segments in the log of a running member, and turns the steps of their removal into inputs of the stages.
//!
//! [`ferrite_lifecycle::log_segments`] decides. The caller owns the time, and passes the inputs on.

use std::io;
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_lifecycle::Wait;
use ferrite_lifecycle::log_segments::{Removal, Step};
use ferrite_node::config::Config;
use ferrite_node::stage::{apply, log};
use ferrite_proto::LogIndex;
use ferrite_wal::names::parse_wal_name;
use ferrite_wal::{DamagedSegment, Error};

/// Interval between two steps of a [`Replacement`]. It leaves time for a commit of the database.
pub const STEP_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the damaged segments, oldest first. `applied` is an index that the member has applied and stored before the call.
///
/// # Errors
/// The directory or a segment cannot be opened or read, for another reason than damage.
pub fn find_damage(
    disk: &Disk,
    config: &Config,
    applied: LogIndex,
    pause: &mut dyn FnMut(),
) -> Result<Vec<DamagedSegment>, Error> {
    let mut verify = || ferrite_wal::verify(&**disk.fs(), &config.wal_dir(), applied, pause);
    let mut suspected = verify()?;
    // A record that was read while it was appended is sound at the second reading. An unreadable one has been read many times.
    let is_certain = |segment: &DamagedSegment| matches!(segment.error, Error::Unreadable { .. });
    if !suspected.iter().all(is_certain) {
        let again = verify()?;
        suspected.retain(|segment| again.iter().any(|it| it.is_same_damage(segment)));
    }
    Ok(suspected)
}

/// The replacement of damaged segments by a snapshot.
#[derive(Debug, Clone, Copy)]
pub struct Replacement(Removal);

/// One step of a [`Replacement`].
pub struct Effects {
    /// For the log stage.
    pub log: log::Input,
    /// For the apply stage.
    pub apply: Option<apply::Input>,
    /// Propose an entry that changes nothing. The snapshot needs one in the new segment, also in an idle cluster.
    pub needs_entry: bool,
}

impl Replacement {
    /// Begins to replace these segments; `None` if there are none.
    pub fn of(damaged: &[DamagedSegment]) -> Option<Self> {
        Removal::of(damaged.iter().map(|segment| segment.seq)).map(Replacement)
    }

    /// What the member says if the replacement takes long.
    pub fn wait(&self) -> Wait {
        self.0.wait()
    }

    /// Returns the next effects, or `None` when the segments are gone.
    ///
    /// # Errors
    /// The directory of the log cannot be listed.
    pub fn step(&mut self, disk: &Disk, config: &Config) -> io::Result<Option<Effects>> {
        let names = disk.fs().list(&config.wal_dir())?;
        let present: Vec<u64> = names
            .iter()
            .filter_map(|name| Some(parse_wal_name(name)?.0))
            .collect();
        Ok(match self.0.next_step(&present) {
            Step::Cut => Some(Effects {
                log: log::Input::Cut,
                apply: None,
                needs_entry: false,
            }),
            Step::Release(seq) => Some(Effects {
                log: log::Input::DiscardThrough(seq),
                apply: Some(apply::Input::ForceSnapshot),
                needs_entry: true,
            }),
            Step::Done => None,
        })
    }
}
