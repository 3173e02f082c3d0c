//! Fuzzing of all code that reads untrusted input.
//!
//! A [`Target`] is a function over bytes that panics if something is wrong. It runs in three ways: with inputs that
//! a seeded runner mutates from a corpus, on a stable compiler ([`runner`], used by this crate's program and
//! tests); under cargo-fuzz (`libfuzzer/`); and with one saved input.
//!
//! Besides a panic, two things are failures: an input that takes too long, and one that makes the code reserve much
//! more memory than its size justifies ([`memory`]).
//!
//! A target calls [`feature`] with a name for what it has observed. Inputs with new features are kept and mutated
//! further. This replaces coverage, and finds inputs with valid length fields and checksums.
//!
//! To add a target, add a file in [`targets`], a row in [`TARGETS`], seeds from code that writes the format, and a
//! file in `libfuzzer/fuzz_targets`.

pub mod input;
pub mod memory;
pub mod mutate;
pub mod runner;
pub mod single_member;
pub mod targets;

use std::cell::RefCell;
use std::collections::BTreeSet;

/// A function that reads untrusted input.
#[derive(Clone, Copy)]
pub struct Target {
    /// Its name, and that of its directories in `corpus` and `regressions`.
    pub name: &'static str,
    /// A description of the input.
    pub about: &'static str,
    /// Reads the input. Panics if something is wrong.
    pub run: fn(&[u8]),
    /// Initial inputs, written by Ferrite or captured.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Maximum length of an input in bytes.
    pub len_max: usize,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    targets::wal::RECORDS,
    targets::wal::SEGMENT,
    targets::snap::TARGET,
    targets::database::PAGES,
    targets::database::FILE,
    targets::peer::MSGAPP,
    targets::peer::MESSAGES,
    targets::upload::TARGET,
    targets::index::TARGET,
    targets::requests::TARGET,
    targets::requests::ENTRIES,
    targets::settings::FLAGS,
    targets::settings::YAML,
    targets::disk::TARGET,
    targets::gateway::JSON,
    targets::gateway::WEBSOCKET,
];

/// Returns the target with this name.
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

thread_local! {
    static FEATURES: RefCell<BTreeSet<u64>> = const { RefCell::new(BTreeSet::new()) };
}

/// Records a feature of the current input. Numbers and quoted texts in the name are ignored, so that error messages
/// can be used as names.
pub fn feature(word: &str) {
    // FNV-1a, which gives the same hash in every run.
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let bare: String = word.split('"').step_by(2).collect();
    let words = bare.split_whitespace();
    for word in words.filter(|word| !word.contains(|c: char| c.is_ascii_digit())) {
        for byte in word.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    FEATURES.with_borrow_mut(|features| {
        features.insert(hash);
    });
}

/// Records the number of some items, rounded to a power of two.
pub fn count(word: &str, number: usize) {
    let steps = "x".repeat((usize::BITS - number.leading_zeros()) as usize);
    feature(&format!("{word} {steps}"));
}

/// Returns the features recorded since the last call.
pub fn take_features() -> BTreeSet<u64> {
    FEATURES.take()
}
