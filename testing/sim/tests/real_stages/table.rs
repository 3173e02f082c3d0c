//! Numbers for values, so that a state of the cluster is a few integers.

use std::collections::HashMap;
use std::fmt::{self, Debug, Write as _};
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// The number of a value in its table.
pub type Id = u32;

/// A map whose keys are integers of this program.
pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<Mixer>>;

/// A hash function that is much faster for integers than the standard one.
#[derive(Default)]
pub struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let word = |word: u64, byte: &u8| word << 8 | u64::from(*byte);
            self.write_u64(chunk.iter().fold(chunk.len() as u64, word));
        }
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(word.into());
    }

    fn write_u64(&mut self, word: u64) {
        let mixed = (self.0 ^ word ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 31).wrapping_mul(0x94d0_49bb_1331_11eb);
        self.0 = mixed ^ mixed >> 29;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl fmt::Write for Mixer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.write(text.as_bytes());
        Ok(())
    }
}

pub fn hash_of(value: &impl Hash) -> u64 {
    let mut mixer = Mixer::default();
    value.hash(&mut mixer);
    mixer.finish()
}

/// Gives equal numbers to values with equal `Debug` texts. The stages derive that text, so it has every field.
pub struct Table<T> {
    values: Vec<T>,
    ids: Map<u64, Id>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Table {
            values: Vec::new(),
            ids: Map::default(),
        }
    }
}

impl<T: Debug> Table<T> {
    pub fn insert(&mut self, value: T) -> Id {
        let mut mixer = Mixer::default();
        write!(mixer, "{value:?}").expect("a hash takes any text");
        *self.ids.entry(mixer.finish()).or_insert_with(|| {
            self.values.push(value);
            self.values.len() as Id - 1
        })
    }

    pub fn get(&self, id: Id) -> &T {
        &self.values[id as usize]
    }

    pub fn len(&self) -> usize {
        self.values.len()
    }
}

/// A part of a value that does not tell it from others.
#[derive(Clone)]
pub struct Ignored<T>(pub T);

impl<T> Debug for Ignored<T> {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        Ok(())
    }
}
