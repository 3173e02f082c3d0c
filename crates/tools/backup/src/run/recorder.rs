//! Collects changes, and decides which file a save writes.
//!
//! A save writes a small file with the new changes only. When such files are large, many or old enough, a save writes one
//! file with all of their changes instead. Each change is therefore written at most twice.

use std::time::Duration;

use bytes::Bytes;
use ferrite_proto::leasepb::Lease;
use tokio::time::Instant;

use super::Context;
use super::follow::Batch;
use super::origin::Position;
use crate::changes::Block;
use crate::error::Error;
use crate::moment::Moment;
use crate::names::ChangesName;
use crate::seal;
use crate::storage::Content;

/// Total size at which small files are merged, in bytes.
const MERGE_BYTES: usize = 2 << 20;
/// Age at which small files are merged.
const MERGE_AGE: Duration = Duration::from_secs(3600);
/// Number of small files that are merged. A restore needs a request for each.
const MERGE_FILES: usize = 360;
/// Size at which uncompressed changes are compressed into a block, in bytes.
const BLOCK_BYTES: usize = 4 << 20;
/// Size of unsaved changes above which no more are received, in bytes. The cluster keeps later changes until its next
/// compaction.
const UNSAVED_MAX: usize = 64 << 20;

/// The changes that are not saved, and those that are saved in small files.
pub struct Recorder {
    /// The changes that are in no save yet.
    unsaved: Part,
    block: Block,
    /// The stored files that are not merged, and their number.
    small: Option<(Part, usize)>,
    /// The save that is running or has failed. It is repeated unchanged.
    pending: Option<Save>,
    last: Position,
    arrived: Moment,
    /// The last time at which the cluster is known to have had no other changes than the received ones.
    confirmed: Moment,
    /// Whether no change has arrived since the start or a correction of the clock.
    is_first: bool,
}

/// Compressed blocks with consecutive changes.
struct Part {
    /// The first revision.
    from: i64,
    /// The time from which the run has waited for this revision.
    start: Moment,
    opened: Instant,
    blocks: Vec<u8>,
}

impl Part {
    fn after(revision: i64, start: Moment) -> Self {
        Self {
            from: revision + 1,
            start,
            opened: Instant::now(),
            blocks: Vec::new(),
        }
    }
}

/// What a save stores.
#[derive(Clone, Debug)]
pub struct Save {
    /// The first revision, the start and the content of the file; `None` if only the state is written.
    file: Option<(i64, Moment, Bytes)>,
    /// The position of the last change.
    pub last: Position,
    /// The last known time at which this revision was the latest one.
    pub end: Moment,
    /// The time until which every change of the cluster is saved.
    pub confirmed: Moment,
}

impl Recorder {
    /// Creates a recorder for the changes after `last`, which was the latest position at `confirmed`.
    pub fn new(last: Position, confirmed: Moment, now: Moment) -> Self {
        Self {
            unsaved: Part::after(last.revision, now),
            block: Block::new(),
            small: None,
            pending: None,
            last,
            arrived: confirmed,
            confirmed,
            is_first: true,
        }
    }

    /// The last received position.
    pub fn last(&self) -> Position {
        self.last
    }

    /// The last time at which the cluster is known to have had no other changes than the received ones.
    pub fn confirmed(&self) -> Moment {
        self.confirmed
    }

    /// Records that every change until this time was received.
    pub fn confirm(&mut self, at: Moment) {
        self.confirmed = self.confirmed.max(at);
    }

    /// Whether the unsaved changes are below their limit, so that more may be received.
    pub fn has_room(&self) -> bool {
        let file = self.pending.as_ref().and_then(|save| save.file.as_ref());
        let pending = file.map_or(0, |(_, _, content)| content.len());
        pending + self.unsaved.blocks.len() + self.block.len() < UNSAVED_MAX
    }

    /// Whether the changes should be saved before the interval ends.
    pub fn is_large(&self) -> bool {
        self.unsaved.blocks.len() >= MERGE_BYTES
    }

    /// Whether a save is running or has failed.
    pub fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether everything that was received is saved, and no small file waits to be merged.
    pub fn is_closed(&self) -> bool {
        !self.is_pending() && self.unsaved.from > self.last.revision && self.small.is_none()
    }

    /// Adds complete revisions. `is_late` means that they may have been made long before they arrived.
    pub fn add(&mut self, batch: &Batch, arrived: Moment, is_late: bool) -> std::io::Result<()> {
        let arrived = arrived.max(self.unsaved.start);
        if is_late {
            self.block.time(self.confirmed);
        } else if self.is_first {
            // Readers learn from this that nothing was changed while no run was active.
            self.block.time(arrived);
        }
        self.block.time(arrived);
        let mut leases = batch.leases.iter().peekable();
        for (index, event) in batch.events.iter().enumerate() {
            self.block.event(event);
            if let Some(used) = leases.next_if(|used| used.index == index)
                && let Some(ttl) = used.ttl
            {
                self.block.lease(&Lease {
                    id: used.id,
                    ttl,
                    remaining_ttl: 0,
                });
            }
        }
        self.last = batch.last;
        self.arrived = arrived;
        self.is_first = false;
        if self.block.len() >= BLOCK_BYTES {
            self.close_block()?;
        }
        Ok(())
    }

    fn close_block(&mut self) -> std::io::Result<()> {
        if self.block.last() > 0 {
            let block = std::mem::replace(&mut self.block, Block::new());
            self.unsaved.blocks.extend(seal::compress(&block.finish())?);
        }
        Ok(())
    }

    /// Returns what to store next. `is_last` means that the clock is corrected after this save. The small files are
    /// then merged even without new changes, because only a file name can record until when the old clock was in use.
    pub fn save(&mut self, is_last: bool) -> std::io::Result<Save> {
        if let Some(pending) = &self.pending {
            return Ok(pending.clone());
        }
        self.close_block()?;
        let end = self.confirmed.max(self.arrived);
        let file = self.next_file(end, is_last);
        let save = Save {
            file: file.map(|part| (part.from, part.start, part.blocks.into())),
            last: self.last,
            end,
            confirmed: self.confirmed,
        };
        self.pending = save.file.is_some().then(|| save.clone());
        Ok(save)
    }

    fn next_file(&mut self, end: Moment, is_last: bool) -> Option<Part> {
        let next = Part::after(self.last.revision, end.max(self.unsaved.start));
        if self.unsaved.blocks.is_empty() {
            let is_due = |(small, files): &mut (Part, usize)| {
                is_last || (*files > 1 && small.opened.elapsed() >= MERGE_AGE)
            };
            let (merged, _) = self.small.take_if(is_due)?;
            self.unsaved = next;
            return Some(merged);
        }
        let new = std::mem::replace(&mut self.unsaved, next);
        let (small, files) = self
            .small
            .get_or_insert_with(|| (Part::after(new.from - 1, new.start), 0));
        small.blocks.extend_from_slice(&new.blocks);
        *files += 1;
        let is_due = is_last
            || small.blocks.len() >= MERGE_BYTES
            || *files >= MERGE_FILES
            || small.opened.elapsed() >= MERGE_AGE;
        match is_due {
            true => self.small.take().map(|(merged, _)| merged),
            false => Some(new),
        }
    }

    /// Records that the file of the last save was stored.
    pub fn stored(&mut self) {
        self.pending = None;
    }

    /// Continues with a corrected clock. The recorder must be closed.
    pub fn restart_clock(&mut self, now: Moment) {
        *self = Self::new(self.last, now, now);
    }
}

impl Save {
    /// Stores the file in a series. Returns its size.
    ///
    /// # Errors
    /// The store does not respond, refuses or is full.
    pub async fn store(&self, context: &Context, series: &str) -> Result<u64, Error> {
        let Some((from, start, content)) = &self.file else {
            return Ok(0);
        };
        let recipients = &context.settings.recipients;
        let (stored, sum) =
            seal::encrypt(content, recipients).map_err(Error::store("encrypt", series))?;
        let name = ChangesName {
            from: *from,
            to: self.last.revision,
            start: *start,
            end: self.end.max(*start),
            run: context.run.clone(),
            sum,
            encrypted: recipients.encrypt(),
        };
        context
            .storage
            .put(&format!("{series}/{name}"), Content::Bytes(stored.into()))
            .await
            // Encryption gives each attempt another name. Without it, a repeated error is logged only once.
            .map_err(|error| error.renamed(format!("changes after revision {}", from - 1)))?;
        Ok(sum.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::changes::{Reader, Record};
    use crate::seal::{Identities, open};
    use ferrite_proto::mvccpb::{Event, KeyValue};
    use std::io::{Seek, Write};

    fn position(revision: i64) -> Position {
        Position {
            revision,
            ..Position::default()
        }
    }

    fn receive(recorder: &mut Recorder, mod_revision: i64) {
        let event = Event {
            kv: Some(KeyValue {
                key: "k".into(),
                mod_revision,
                ..Default::default()
            }),
            ..Default::default()
        };
        let batch = Batch {
            events: vec![event],
            leases: Vec::new(),
            last: position(mod_revision),
            arrived: Instant::now(),
        };
        let added = recorder.add(&batch, Moment(mod_revision), false);
        added.expect("compression in memory");
    }

    /// The revisions in the file of the next save.
    fn next(recorder: &mut Recorder) -> Vec<i64> {
        let save = recorder.save(false).expect("a save");
        let Some((from, _, stored)) = save.file else {
            return Vec::new();
        };
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(&stored).expect("its content");
        file.rewind().expect("its start");
        let content = open(file, "f", false, &Identities::default()).expect("gzip");
        let mut reader = Reader::new("f", content);
        let mut found = Vec::new();
        while let Some(record) = reader.next().expect("records") {
            if let Record::Event(event) = record {
                found.push(crate::changes::revision(&event));
            }
        }
        assert_eq!(found, Vec::from_iter(from..=save.last.revision));
        found
    }

    #[tokio::test]
    async fn a_failed_save_is_repeated_before_later_changes() {
        let mut recorder = Recorder::new(position(10), Moment(0), Moment(0));
        receive(&mut recorder, 11);
        assert_eq!(next(&mut recorder), [11]);
        receive(&mut recorder, 12);
        assert_eq!(next(&mut recorder), [11]);
        recorder.stored();
        assert_eq!(next(&mut recorder), [12]);
        recorder.stored();
        assert!(next(&mut recorder).is_empty());
    }

    #[tokio::test]
    async fn a_change_is_written_at_most_twice() {
        let mut recorder = Recorder::new(position(0), Moment(0), Moment(0));
        let mut writes = vec![0; 3 * MERGE_FILES];
        let mut merged = 0;
        for revision in 1..=writes.len() {
            receive(&mut recorder, revision as i64);
            let file = next(&mut recorder);
            recorder.stored();
            merged += usize::from(file.len() == MERGE_FILES);
            for revision in file {
                writes[revision as usize - 1] += 1;
            }
        }
        assert_eq!(merged, 3);
        assert!(writes.iter().all(|count| (1..=2).contains(count)));
    }
}
