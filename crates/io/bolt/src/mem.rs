//! An in-memory file with fault injection: the simulated disk of tests and of the simulator.
//!
//! It simulates what a crash may do to unsynced writes. It is deterministic, because the seed is an argument.

use crate::storage::PageFile;
use parking_lot::Mutex;
use std::io;

/// How an operation fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The operation has no effect and returns an error.
    Fail,
    /// A write stores its first half and returns an error. Other operations have no effect and return an error.
    Tear,
}

#[derive(Debug, Clone)]
enum Change {
    Write(u64, Vec<u8>),
    SetLen(u64),
}

#[derive(Debug, Default)]
struct State {
    /// The content that readers see now.
    live: Vec<u8>,
    /// The content that certainly survives a power failure.
    durable: Vec<u8>,
    unsynced: Vec<Change>,
    /// Number of writes, syncs and length changes so far. Reads do not count.
    operations: u64,
    fault: Option<(u64, Fault)>,
    dead: bool,
}

/// A [`PageFile`] in memory.
#[derive(Debug, Default)]
pub struct MemFile {
    state: Mutex<State>,
}

fn apply(bytes: &mut Vec<u8>, change: &Change) {
    match change {
        Change::Write(offset, data) => {
            let end = *offset as usize + data.len();
            if bytes.len() < end {
                bytes.resize(end, 0);
            }
            bytes[*offset as usize..end].copy_from_slice(data);
        }
        Change::SetLen(len) => bytes.resize(*len as usize, 0),
    }
}

fn next_random(seed: &mut u64) -> u64 {
    // splitmix64 is short and good enough for selecting outcomes.
    *seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *seed;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl MemFile {
    /// Creates an empty file.
    pub fn new() -> MemFile {
        MemFile::default()
    }

    /// Creates a file with durable content.
    pub fn with_content(bytes: Vec<u8>) -> MemFile {
        MemFile {
            state: Mutex::new(State {
                live: bytes.clone(),
                durable: bytes,
                ..State::default()
            }),
        }
    }

    /// Returns the content including unsynced writes, as it is after a `kill -9`.
    pub fn content(&self) -> Vec<u8> {
        self.state.lock().live.clone()
    }

    /// Returns the number of writes, syncs and length changes so far.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Makes operation `n` (counted from 0) fail with `fault`, and all later ones too.
    pub fn fail_at(&self, n: u64, fault: Fault) {
        self.state.lock().fault = Some((n, fault));
    }

    /// Ends the fault, so that operations succeed again, as after a restart of a killed process. Unsynced writes stay
    /// unsynced.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.fault = None;
        state.dead = false;
    }

    /// Returns a possible content after a power failure: it includes every synced write. Of each unsynced write it
    /// has all, nothing or some of the 512-byte sectors, depending on `seed`.
    pub fn after_power_cut(&self, mut seed: u64) -> MemFile {
        let state = self.state.lock();
        let mut bytes = state.durable.clone();
        for change in &state.unsynced {
            let fate = next_random(&mut seed) % 3;
            match (fate, change) {
                (0, _) => {}
                (1, _) => apply(&mut bytes, change),
                (_, Change::SetLen(_)) => apply(&mut bytes, change),
                (_, Change::Write(offset, data)) => {
                    for (i, sector) in data.chunks(512).enumerate() {
                        if next_random(&mut seed) & 1 == 0 {
                            let at = offset + 512 * i as u64;
                            apply(&mut bytes, &Change::Write(at, sector.to_vec()));
                        }
                    }
                }
            }
        }
        MemFile::with_content(bytes)
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut state = self.state.lock();
        match state.step() {
            None => {
                apply(&mut state.live, &change);
                state.unsynced.push(change);
                Ok(())
            }
            Some(fault) => {
                if let (Fault::Tear, Change::Write(offset, mut data)) = (fault, change) {
                    data.truncate(data.len() / 2);
                    let torn = Change::Write(offset, data);
                    apply(&mut state.live, &torn);
                    state.unsynced.push(torn);
                }
                Err(injected())
            }
        }
    }
}

fn injected() -> io::Error {
    io::Error::other("injected fault")
}

impl State {
    /// Counts an operation; returns the fault if it must fail.
    fn step(&mut self) -> Option<Fault> {
        let n = self.operations;
        self.operations += 1;
        if self.dead {
            return Some(Fault::Fail);
        }
        match self.fault {
            Some((at, fault)) if at == n => {
                self.dead = true;
                Some(fault)
            }
            _ => None,
        }
    }
}

impl PageFile for MemFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.state.lock();
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let bytes = start
            .checked_add(buf.len())
            .and_then(|end| state.live.get(start..end))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buf.copy_from_slice(bytes);
        Ok(())
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.change(Change::Write(offset, buf.to_vec()))
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.step().is_some() {
            return Err(injected());
        }
        let state = &mut *state;
        for change in state.unsynced.drain(..) {
            apply(&mut state.durable, &change);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().live.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::SetLen(len))
    }
}
