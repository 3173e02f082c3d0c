//! The only source of randomness in a simulation: a seeded generator (splitmix64).

/// See the module documentation.
#[derive(Debug, Clone)]
pub struct Prng(u64);

impl Prng {
    /// Creates a generator. The same seed gives the same numbers.
    pub fn new(seed: u64) -> Self {
        Prng(seed ^ 0x5851_f42d_4c95_7f2d)
    }

    /// Returns the next number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `from..to`, or `from` if the range is empty.
    pub fn range(&mut self, from: u64, to: u64) -> u64 {
        from + self.draw() % to.saturating_sub(from).max(1)
    }

    /// Returns an index below `n`.
    pub fn below(&mut self, n: usize) -> usize {
        (self.draw() % (n as u64).max(1)) as usize
    }

    /// Returns a random subset of the numbers below `n`, with about three quarters of them. It is never empty.
    pub fn subset(&mut self, n: usize) -> Vec<usize> {
        let certain = self.below(n);
        (0..n)
            .filter(|it| *it == certain || self.per_mille(750))
            .collect()
    }

    /// Returns one of these numbers.
    pub fn one_of(&mut self, numbers: &[usize]) -> usize {
        numbers[self.below(numbers.len())]
    }

    /// Returns true with this probability per thousand.
    pub fn per_mille(&mut self, chance: u64) -> bool {
        self.draw() % 1000 < chance
    }
}
