//! The random number generator: xoshiro256**, seeded by splitmix64. Every part of the simulation has its own
//! stream, so that leaving out one fault changes the rest as little as possible. Minimising a failing case
//! depends on that.

/// One stream of random numbers.
#[derive(Debug, Clone)]
pub(crate) struct Random {
    state: [u64; 4],
}

fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut z = *state;
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

impl Random {
    /// The stream with this name for this seed.
    pub(crate) fn new(seed: u64, stream: &str) -> Self {
        let name = stream.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        let mut state = seed ^ name.rotate_left(17);
        Self { state: std::array::from_fn(|_| splitmix(&mut state)) }
    }

    pub(crate) fn next(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.state;
        let out = b.wrapping_mul(5).rotate_left(7).wrapping_mul(9);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        out
    }

    /// A number below `bound`, or 0 for a bound of 0. The bias is below 2^-32 for the bounds used here.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.next()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// A number in `low..high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low))
    }

    /// True with this probability, in thousandths.
    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    pub(crate) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> Option<&'a T> {
        if from.is_empty() { None } else { from.get(self.index(from.len())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_reproducible_and_differ_by_seed_and_name() {
        let take = |seed, name| {
            let mut random = Random::new(seed, name);
            std::array::from_fn::<u64, 4, _>(|_| random.next())
        };
        assert_eq!(take(1, "net"), take(1, "net"));
        assert_ne!(take(1, "net"), take(2, "net"));
        assert_ne!(take(1, "net"), take(1, "log"));
    }

    #[test]
    fn bounds_hold() {
        let mut random = Random::new(7, "bounds");
        let drawn: Vec<u64> = (0..10_000).map(|_| random.between(5, 8)).collect();
        assert!(drawn.iter().all(|n| (5..8).contains(n)));
        let heads = (0..10_000).filter(|_| random.chance(300)).count();
        assert!((2700..3300).contains(&heads), "{heads}");
    }
}
