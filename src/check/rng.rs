//! Random numbers for plans and workloads. The simulated nodes use other random numbers. So a seed gives the same plan, even if the
//! library's code changes.

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

/// A random number generator with a fixed algorithm: xoshiro256++ by Blackman and Vigna. So a seed always gives the same numbers.
#[derive(Clone, Debug)]
pub struct Rng(Xoshiro256PlusPlus);

impl Rng {
    /// Creates a generator for one `purpose`. The same seed gives different numbers for different purposes.
    pub fn new(seed: u64, purpose: u64) -> Self {
        Rng(Xoshiro256PlusPlus::seed_from_u64(seed ^ purpose.wrapping_mul(0x9E37_79B9_7F4A_7C15)))
    }

    /// Returns any number. All numbers are equally likely.
    pub fn any(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `bound`. If `bound` is far below 2⁶⁴, all these numbers are almost equally likely.
    ///
    /// # Panics
    /// Panics if `bound` is 0.
    #[track_caller]
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "empty range: the bound must be above 0");
        self.any() % bound
    }

    /// Returns a number `n` with `start <= n < end`.
    ///
    /// # Panics
    /// Panics if `start >= end`.
    #[track_caller]
    pub fn between(&mut self, start: u64, end: u64) -> u64 {
        assert!(start < end, "empty range {start}..{end}");
        start + self.below(end - start)
    }

    /// Returns `true` with a probability of 1 in `times`.
    #[track_caller]
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// Returns `true` with a probability of one half.
    pub fn coin_flip(&mut self) -> bool {
        self.once_in(2)
    }

    /// Returns one of the choices. All choices are equally likely.
    ///
    /// # Panics
    /// Panics if `choices` is empty.
    #[track_caller]
    pub fn one_of<'a, T>(&mut self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len() as u64) as usize]
    }

    /// Draws a value from a `proptest` strategy. This needs the feature `proptest`.
    ///
    /// # Panics
    /// Panics if the strategy's filters reject too many values.
    #[cfg(feature = "proptest")]
    #[track_caller]
    pub fn sample<T: proptest::strategy::Strategy>(&mut self, strategy: T) -> T::Value {
        use proptest::strategy::ValueTree;
        use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

        let seed = [self.any(), self.any()].map(u64::to_le_bytes);
        let rng = TestRng::from_seed(RngAlgorithm::XorShift, seed.as_flattened());
        match strategy.new_tree(&mut TestRunner::new_with_rng(Config::default(), rng)) {
            Ok(tree) => tree.current(),
            Err(reason) => panic!("the strategy gives no value: {reason}"),
        }
    }
}
