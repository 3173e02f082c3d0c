//! Seeded random choices. A seed gives the same sequence on every machine.

/// A small generator (splitmix64).
#[derive(Debug, Clone)]
pub(crate) struct Rng(ferrite_fixtures::Rng);

impl Rng {
    /// Creates the generator for one sequence of a run.
    pub fn of(seed: u64, sequence: u64) -> Self {
        let mut rng = ferrite_fixtures::Rng(seed);
        let mixed = rng.number() ^ sequence.wrapping_mul(0xd134_2543_de82_ef95);
        Self(ferrite_fixtures::Rng(mixed))
    }

    pub fn number(&mut self) -> u64 {
        self.0.number()
    }

    /// Returns a number below `limit`, which must not be 0.
    pub fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.number() % limit as u64).unwrap_or(0)
    }

    /// Returns a number in this inclusive range.
    pub fn between(&mut self, low: i64, high: i64) -> i64 {
        let span = u64::try_from(high - low + 1).unwrap_or(1);
        low + i64::try_from(self.number() % span).unwrap_or(0)
    }

    /// Returns true with this probability in percent.
    pub fn percent(&mut self, chance: usize) -> bool {
        self.below(100) < chance
    }

    /// Returns one of these values.
    pub fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }

    /// Returns a random index, in proportion to the weights.
    pub fn weighted(&mut self, weights: &[usize]) -> usize {
        let mut left = self.below(weights.iter().sum());
        for (place, weight) in weights.iter().enumerate() {
            if left < *weight {
                return place;
            }
            left -= weight;
        }
        0
    }
}
