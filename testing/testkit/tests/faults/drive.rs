//! A drive with a volatile cache, from one power-on to the next power failure. The kernel reaches it as a file of FUSE.
//!
//! A drive never works again after a power failure. So nothing that the kernel still has in memory can reach the image.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ferrite_testkit::Random;

use crate::fuse::{Access, Connection, Request};

/// The unit that a drive writes completely or not at all.
pub const SECTOR_BYTES: usize = 512;

/// How a drive responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Each flush takes this time.
    Working(Duration),
    /// Flushes get no response until the condition changes.
    Hanging,
    /// Writes and flushes fail.
    Failing,
}

/// The condition without a fault.
pub const SOUND: Condition = Condition::Working(Duration::from_millis(1));

/// What power failures have done to the sectors that were not flushed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sectors {
    pub kept: u64,
    pub lost: u64,
}

/// The contents of a drive.
struct Medium {
    /// Has every write, flushed or not.
    image: File,
    /// The offset of each write since the last flush, and the bytes that it has replaced.
    unflushed: Vec<(u64, Vec<u8>)>,
}

impl Medium {
    fn execute(&mut self, access: &Access) -> io::Result<Vec<u8>> {
        match access {
            Access::Read { offset, bytes } => return self.read(*offset, *bytes),
            Access::Write { offset, data } => {
                let old = self.read(*offset, data.len())?;
                // The comparison keeps the image sparse.
                if old != *data {
                    self.unflushed.push((*offset, old));
                    self.image.write_all_at(data, *offset)?;
                }
            }
            Access::Flush => self.unflushed.clear(),
        }
        Ok(Vec::new())
    }

    fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        let mut data = vec![0; bytes];
        self.image.read_exact_at(&mut data, offset)?;
        Ok(data)
    }

    /// Gives each sector one of the contents that it has had since the last flush. `keeps` decides about each write of a sector.
    fn lose_cache(&mut self, unit: usize, mut keeps: impl FnMut() -> bool, sectors: &mut Sectors) {
        let mut kept = BTreeSet::new();
        while let Some((offset, old)) = self.unflushed.pop() {
            for (at, old) in (offset..).step_by(unit).zip(old.chunks(unit)) {
                if kept.contains(&at) || keeps() {
                    kept.insert(at);
                } else {
                    self.image.write_all_at(old, at).expect("a writable image");
                    sectors.lost += 1;
                }
            }
        }
        sectors.kept += kept.len() as u64;
    }
}

struct State {
    /// `None` after the power failure.
    medium: Option<Medium>,
    condition: Condition,
    /// The flushes of a hanging drive.
    held: Vec<Request>,
}

/// A drive. Its clones are the same drive.
#[derive(Clone)]
pub struct Drive {
    connection: Arc<Connection>,
    state: Arc<Mutex<State>>,
}

impl Drive {
    /// Powers a drive with this image on. `mount` must mount the FUSE connection that it gets.
    pub fn power_on(image: &Path, mount: impl FnOnce(File)) -> Self {
        let image = File::options().read(true).write(true).open(image);
        let image = image.expect("the image exists");
        let connection = Connection::open(image.metadata().expect("it has a size").len());
        mount(connection.descriptor());
        let unflushed = Vec::new();
        let drive = Self {
            connection: Arc::new(connection),
            state: Arc::new(Mutex::new(State {
                medium: Some(Medium { image, unflushed }),
                condition: SOUND,
                held: Vec::new(),
            })),
        };
        let server = drive.clone();
        std::thread::spawn(move || server.connection.serve(|request| server.handle(request)));
        drive
    }

    fn state(&self) -> MutexGuard<'_, State> {
        (self.state.lock()).unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn handle(&self, request: Request) {
        let condition = self.state().condition;
        if let (Access::Flush, Condition::Working(time)) = (&request.access, condition) {
            std::thread::sleep(time);
        }
        let state = &mut *self.state();
        let result = match (&mut state.medium, state.condition, &request.access) {
            (None, ..) | (_, Condition::Failing, Access::Write { .. } | Access::Flush) => {
                Err(io::ErrorKind::Other.into())
            }
            (_, Condition::Hanging, Access::Flush) => return state.held.push(request),
            (Some(medium), _, access) => medium.execute(access),
        };
        self.connection.respond(&request, result);
    }

    /// Changes how the drive responds, also to the flushes that hang.
    pub fn set(&self, condition: Condition) {
        let mut state = self.state();
        state.condition = condition;
        let held = std::mem::take(&mut state.held);
        drop(state);
        held.into_iter().for_each(|request| self.handle(request));
    }

    /// Whether a flush hangs.
    pub fn holds_a_flush(&self) -> bool {
        !self.state().held.is_empty()
    }

    /// Keeps a random subset of the sectors that were not flushed, each of `unit` bytes. Every later access fails.
    pub fn lose_power(&self, unit: usize, random: &mut Random, sectors: &mut Sectors) {
        let medium = self.state().medium.take();
        self.set(Condition::Failing);
        let percent = [0, 50, 50, 90][random.below(4) as usize];
        if let Some(mut medium) = medium {
            medium.lose_cache(unit, || random.below(100) < percent, sectors);
        }
    }
}

#[test]
fn a_power_failure_keeps_what_was_flushed_and_any_version_of_the_other_sectors() {
    let image = tempfile::tempfile().expect("a file");
    image.set_len(4 * SECTOR_BYTES as u64).expect("its size");
    let unflushed = Vec::new();
    let mut medium = Medium { image, unflushed };
    let write = |sectors: usize, byte| Access::Write {
        offset: 0,
        data: vec![byte; sectors * SECTOR_BYTES],
    };
    for access in [write(4, 1), Access::Flush, write(3, 2), write(3, 3)] {
        medium.execute(&access).expect("an access");
    }
    // The last write keeps its first sector, and the one before it keeps its second.
    let mut choices = [true, false, false, true, false].into_iter();
    let keeps = || choices.next().expect("five choices");
    medium.lose_cache(SECTOR_BYTES, keeps, &mut Sectors::default());
    let expected = [3, 2, 1, 1].map(|byte| [byte; SECTOR_BYTES]).concat();
    assert_eq!(medium.read(0, expected.len()).expect("a read"), expected);
}
