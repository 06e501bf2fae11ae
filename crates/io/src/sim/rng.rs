//! The simulator's only source of randomness: a small generator with a 64-bit state.

/// A seeded generator (SplitMix64). The same seed gives the same numbers on every machine. Not for
/// secrets.
#[derive(Clone, Debug)]
pub struct Rng {
    state: u64,
}

impl Rng {
    /// Creates a generator whose sequence depends only on `seed`.
    pub fn new(seed: u64) -> Self {
        Rng { state: seed }
    }

    /// The next 64 bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Creates a generator that is seeded from all of `words`. Different lists give different
    /// sequences.
    pub fn from_words(words: &[u64]) -> Self {
        let start = Rng::new(words.len() as u64);
        words.iter().fold(start, |mut rng, word| Rng::new(rng.next_u64() ^ word))
    }

    /// A vector of `len` random bytes.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        self.fill(&mut bytes);
        bytes
    }

    /// Fills `bytes` with the next numbers, eight bytes each.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        let (words, rest) = bytes.as_chunks_mut();
        words.fill_with(|| self.next_u64().to_le_bytes());
        if !rest.is_empty() {
            rest.copy_from_slice(&self.next_u64().to_le_bytes()[..rest.len()]);
        }
    }

    /// A number in `0..bound`.
    ///
    /// # Panics
    /// If `bound` is zero.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound != 0, "no number is below zero");
        // The bias is under bound / 2^64, which is too small for any test to detect.
        ((u128::from(self.next_u64()) * u128::from(bound)) >> 64) as u64
    }

    /// A number in `least..=most`.
    ///
    /// # Panics
    /// If `least > most`.
    pub fn between(&mut self, least: u64, most: u64) -> u64 {
        assert!(least <= most, "empty range {least}..={most}");
        match (most - least).checked_add(1) {
            Some(width) => least + self.below(width),
            None => self.next_u64(),
        }
    }

    /// An index into a list of `len` items.
    ///
    /// # Panics
    /// If `len` is zero.
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns true with probability `of / out_of`.
    pub fn chance(&mut self, of: u64, out_of: u64) -> bool {
        self.below(out_of) < of
    }

    /// Returns true with probability `1 / cases`.
    pub fn once_in(&mut self, cases: u64) -> bool {
        self.chance(1, cases)
    }

    /// One of `choices`.
    ///
    /// # Panics
    /// If there are none.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.index(choices.len())]
    }

    /// Puts `items` into a random order.
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in 1..items.len() {
            items.swap(last, self.index(last + 1));
        }
    }

    /// Derives an independent generator, so that one component's draws do not change the numbers of
    /// the others.
    pub fn fork(&mut self) -> Rng {
        Rng::new(self.next_u64())
    }
}

#[cfg(test)]
mod tests {
    use super::Rng;

    #[test]
    fn seed_zero_gives_the_published_splitmix64_sequence() {
        // The published first outputs of SplitMix64 for seed 0.
        let mut rng = Rng::new(0);
        assert_eq!(rng.next_u64(), 0xe220_a839_7b1d_cdaf);
        assert_eq!(rng.next_u64(), 0x6e78_9e6a_a1b9_65f4);
    }

    #[test]
    fn similar_seed_lists_give_different_sequences() {
        let lists: [&[u64]; 5] = [&[], &[0], &[1], &[0, 0], &[0, 1]];
        let all = lists.map(|words| Rng::from_words(words).next_u64());
        for (at, one) in all.iter().enumerate() {
            assert!(!all[at + 1..].contains(one), "{all:x?}");
        }
    }

    #[test]
    fn random_bytes_fill_a_whole_buffer_whose_length_is_not_a_multiple_of_eight() {
        assert_eq!(Rng::new(7).bytes(24)[..21], Rng::new(7).bytes(21));
    }

    #[test]
    fn numbers_stay_in_range_and_reach_both_ends() {
        let mut rng = Rng::new(1);
        let drawn: Vec<u64> = (0..200).map(|_| rng.between(3, 6)).collect();
        assert_eq!((drawn.iter().min(), drawn.iter().max()), (Some(&3), Some(&6)));
        assert_eq!(rng.between(9, 9), 9);
        rng.between(0, u64::MAX);
        assert!((0..100).all(|_| !rng.chance(0, 5) && rng.chance(5, 5)));
    }
}
