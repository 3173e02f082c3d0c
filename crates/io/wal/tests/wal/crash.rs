//! Random writes, failures, crashes and restarts, compared with a model: everything that was synced is read again,
//! and everything that is read was written in this order.

use std::path::Path;

use ferrite_proto::raftpb::{Entry, HardState};
use ferrite_proto::{LogIndex, MemberId};
use ferrite_wal::{Error, Wal};

use crate::common::{DIR, disk, entry, metadata, options, start, state};

struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

/// The state of the log after each record.
struct Model {
    states: Vec<(Vec<Entry>, HardState)>,
    /// Index of the last synced state. A crash must not lose it.
    synced: usize,
}

impl Model {
    fn record(&mut self, change: impl FnOnce(&mut (Vec<Entry>, HardState))) {
        let mut next = self.states.last().cloned().unwrap_or_default();
        change(&mut next);
        self.states.push(next);
    }
}

fn run(seed: u64) {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let fs = disk(seed);
    let segment = 1500 + random.below(6000);
    let mut model = Model {
        states: vec![Default::default()],
        synced: 0,
    };
    let mut created = false;
    let mut crashes = 0;
    for life in 0..12 {
        if random.below(2) == 0 {
            fs.fail_after(Some(random.below(60)));
        }
        let opened = if Wal::exists_on(&fs, Path::new(DIR)).unwrap() {
            match Wal::open(Path::new(DIR), &start(), options(&fs, segment)) {
                Err(Error::UnexpectedEof { .. }) => Wal::repair_on(&fs, Path::new(DIR))
                    .and_then(|()| Wal::open(Path::new(DIR), &start(), options(&fs, segment))),
                opened => opened,
            }
            .map(|(wal, read)| (wal, (read.entries, read.hard_state)))
        } else {
            assert!(!created, "seed {seed}, life {life}: the log is gone");
            Wal::create(Path::new(DIR), &metadata(), options(&fs, segment))
                .map(|wal| (wal, Default::default()))
        };
        match opened {
            Ok((mut wal, read)) => {
                created = true;
                let at = model.states.iter().rposition(|state| *state == read);
                let Some(at) = at.filter(|at| *at >= model.synced) else {
                    panic!(
                        "seed {seed}, life {life}: read {} entries, {:?}; synced were {} entries, {:?}",
                        read.0.len(),
                        read.1,
                        model.states[model.synced].0.len(),
                        model.states[model.synced].1
                    );
                };
                model.states.truncate(at + 1);
                // The log may have read data that was never synced. Another crash may still lose it.
                write(&mut wal, &mut model, &mut random);
            }
            Err(Error::Io { .. }) => {}
            Err(error) => panic!("seed {seed}, life {life}: {error}"),
        }
        fs.crash();
        crashes += 1;
    }
    assert_eq!(crashes, 12);
}

fn write(wal: &mut Wal, model: &mut Model, random: &mut Random) {
    for _ in 0..random.below(25) {
        let (entries, hard_state) = model.states.last().cloned().unwrap_or_default();
        let last = entries.len() as u64;
        let back = if random.below(5) == 0 {
            random.below(last.min(4) + 1)
        } else {
            0
        };
        let term = hard_state.term + u64::from(back > 0) + 1;
        let batch: Vec<Entry> = (0..random.below(5))
            .map(|n| {
                let size = [3, 40, 700, 2000][random.below(4) as usize];
                entry(
                    LogIndex(last - back + 1 + n),
                    term,
                    &vec![random.below(255) as u8 + 1; size],
                )
            })
            .collect();
        let new_state = (random.below(3) > 0)
            .then(|| state(term, MemberId(11), LogIndex(random.below(last + 1))));
        for entry in &batch {
            model.record(|(entries, _)| {
                entries.truncate(entry.index.0 as usize - 1);
                entries.push(entry.clone());
            });
        }
        if let Some(new_state) = new_state {
            model.record(|(_, hard_state)| *hard_state = new_state);
        }
        let sync = random.below(2) == 0;
        match wal.save(new_state.as_ref(), &batch, sync) {
            Ok(()) if sync => model.synced = model.states.len() - 1,
            Ok(()) => {}
            Err(Error::Io { .. }) => {
                assert!(matches!(wal.sync(), Err(Error::Poisoned { .. })));
                return;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn synced_writes_survive_any_crash() {
    // `FERRITE_SEED` repeats one run. `FERRITE_SEEDS` sets the number of runs, which is low by default.
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
    };
    if let Some(seed) = number("FERRITE_SEED") {
        return run(seed);
    }
    let first = number("FERRITE_FIRST_SEED").unwrap_or(1);
    for seed in first..first + number("FERRITE_SEEDS").unwrap_or(300) {
        run(seed);
    }
}

#[test]
fn a_crash_while_creating_leaves_no_log_or_a_whole_one() {
    let (mut none, mut whole) = (0, 0);
    for seed in 1..=400 {
        let fs = disk(seed);
        fs.fail_after(Some(seed % 16));
        let created = Wal::create(Path::new(DIR), &metadata(), options(&fs, 5000)).is_ok();
        fs.crash();
        if Wal::exists_on(&fs, Path::new(DIR)).unwrap() {
            let read = Wal::read_on(&fs, Path::new(DIR), &start());
            assert_eq!(
                read.expect("a whole log").metadata,
                metadata(),
                "seed {seed}"
            );
            whole += 1;
        } else {
            assert!(!created, "seed {seed}: a created log is gone");
            Wal::create(Path::new(DIR), &metadata(), options(&fs, 5000))
                .expect("the remains are no obstacle");
            none += 1;
        }
    }
    assert!(
        none > 50 && whole > 50,
        "{none} without, {whole} with a log"
    );
}

/// The system may write a sector back between two writes of one record, and a power failure may lose its later version.
#[test]
fn an_early_version_of_a_sector_leaves_a_large_record_torn_and_not_damaged() {
    let path = Path::new(DIR).join("0000000000000000-0000000000000000.wal");
    let large = [entry(LogIndex(1), ferrite_proto::Term(1), &vec![7; 65_536])];
    let written = |seed, operations| {
        let fs = disk(seed);
        let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 80_000)).unwrap();
        fs.fail_after(operations);
        let _may_fail = wal.save(None, &large, true);
        drop(wal);
        fs
    };
    for seed in 0..200 {
        let mut early = written(seed, Some(seed % 4)).content(&path).unwrap();
        early.resize(512, 0);
        let fs = written(seed, None);
        let whole = fs.content(&path).unwrap();
        fs.put(&path, &[&early, &whole[512..]].concat());
        match Wal::open(Path::new(DIR), &start(), options(&fs, 80_000)) {
            Ok(_) | Err(Error::UnexpectedEof { .. }) => {}
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
}

#[test]
fn damage_in_a_synced_record_with_zeros_is_not_taken_for_a_torn_write() {
    let path = Path::new(DIR).join("0000000000000000-0000000000000000.wal");
    for is_synced in [false, true] {
        let fs = disk(1);
        let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 80_000)).unwrap();
        let entries = [1, 2, 3].map(|it| entry(LogIndex(it), ferrite_proto::Term(1), &[0; 2_000]));
        wal.save(None, &entries[..2], is_synced).unwrap();
        wal.save(None, &entries[2..], true).unwrap();
        drop(wal);
        assert!(fs.flip_bit(&path, 200, 3));
        let error = Wal::open(Path::new(DIR), &start(), options(&fs, 80_000)).unwrap_err();
        match is_synced {
            true => assert!(matches!(error, Error::CrcMismatch { .. }), "{error}"),
            false => assert!(matches!(error, Error::UnexpectedEof { .. }), "{error}"),
        }
    }
}

#[test]
fn no_overwritten_sector_before_a_sync_ends_the_log_early() {
    let path = Path::new(DIR).join("0000000000000000-0000000000000000.wal");
    let fs = disk(1);
    let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 80_000)).unwrap();
    for index in 1..300 {
        let entry = entry(
            LogIndex(index),
            ferrite_proto::Term(1),
            &vec![7; index as usize],
        );
        wal.save(None, &[entry], index % 3 == 0).unwrap();
    }
    wal.close().unwrap();
    let whole = fs.content(&path).unwrap();
    for at in (512..40_000).step_by(512) {
        for byte in [0, 0x5a] {
            let mut damaged = whole.clone();
            damaged[at..at + 512].fill(byte);
            fs.put(&path, &damaged);
            let opened = Wal::open(Path::new(DIR), &start(), options(&fs, 80_000));
            let is_damage = matches!(
                opened,
                Err(Error::Malformed { .. } | Error::CrcMismatch { .. })
            );
            assert!(is_damage, "{byte} at {at}: {:?}", opened.err());
        }
    }
}

#[test]
fn a_copy_of_a_log_in_a_torn_entry_is_no_proof_of_a_sync() {
    let path = Path::new(DIR).join("0000000000000000-0000000000000000.wal");
    let term = ferrite_proto::Term(1);
    for alignment in 0..8 {
        let fs = disk(1);
        let mut wal = Wal::create(Path::new(DIR), &metadata(), options(&fs, 80_000)).unwrap();
        for index in 1..10 {
            let small = entry(LogIndex(index), term, b"value");
            wal.save(None, &[small], true).unwrap();
        }
        let mut synced = fs.content(&path).unwrap();
        synced.resize(1_024, 0);
        let copy = [&vec![7; 2_000 + alignment][..], &synced].concat();
        (wal.save(None, &[entry(LogIndex(10), term, &copy)], true)).unwrap();
        drop(wal);
        let whole = fs.content(&path).unwrap();
        fs.put(&path, &[&synced, &whole[synced.len()..]].concat());
        let opened = Wal::open(Path::new(DIR), &start(), options(&fs, 80_000));
        assert_eq!(opened.unwrap().1.entries.len(), 9);
    }
}
