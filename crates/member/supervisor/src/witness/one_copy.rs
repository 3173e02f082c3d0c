//! Counts the periods with one copy that follow each other. It only reports, and decides nothing.
//!
//! If writes are rare and the other member is slow, that member catches up between two writes, although none has two copies in time.

use ferrite_membership::attributes;
use ferrite_proto::LogIndex;
use ferrite_proto::raftpb::{Entry, EntryType};
use ferrite_witness::Record;

#[derive(Debug)]
pub(super) struct OneCopyPeriods {
    /// The periods since the last write that was committed without the witness.
    pub(super) count: u64,
    is_in_period: bool,
    last_write: LogIndex,
    stored: LogIndex,
}

impl OneCopyPeriods {
    pub(super) fn new(record: &Record) -> OneCopyPeriods {
        OneCopyPeriods {
            count: 0,
            is_in_period: false,
            last_write: LogIndex::ZERO,
            stored: record.last().1,
        }
    }

    /// Notes entries that arrive. The witness's own trials are no writes: they are small, and pass a slow link in time.
    pub(super) fn note_entries(&mut self, entries: &[Entry]) {
        let is_write = |entry: &&Entry| {
            entry.entry_type == EntryType::EntryNormal as i32
                && !attributes::are_set_by(&entry.data)
        };
        if let Some(entry) = entries.iter().rfind(is_write) {
            self.last_write = entry.index;
        }
    }

    /// Notes the record after a message. A leader of Ferrite tells the end of a period only with a heartbeat.
    pub(super) fn note_record(&mut self, record: &Record, is_heartbeat: bool) {
        let last = record.last().1;
        let before = std::mem::replace(&mut self.stored, last);
        let has_new_write = before < last.min(self.last_write);
        if has_new_write && last > record.committed().1 {
            self.count += u64::from(!std::mem::replace(&mut self.is_in_period, true));
        } else if has_new_write && !record.has_one_copy {
            (self.count, self.is_in_period) = (0, false);
        } else if is_heartbeat && !record.has_one_copy {
            self.is_in_period = false;
        }
    }
}
