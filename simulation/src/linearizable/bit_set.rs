//! Sets of operations, for the search.

/// A set of numbers. A copy of this set needs little memory. During a search, the set usually contains all numbers below some limit, and
/// only a few higher numbers.
pub(super) struct BitSet {
    words: Vec<u64>,
    /// Number of leading words in which all 64 bits are set.
    full: usize,
    /// The position after the last word that is not zero.
    end: usize,
}

impl BitSet {
    pub(super) fn new(numbers: usize) -> Self {
        BitSet { words: vec![0; numbers.div_ceil(64)], full: 0, end: 0 }
    }

    pub(super) fn has(&self, number: usize) -> bool {
        self.words[number / 64] & (1 << (number % 64)) != 0
    }

    pub(super) fn set(&mut self, number: usize, is_member: bool) {
        let (word, bit) = (number / 64, 1 << (number % 64));
        if is_member {
            self.words[word] |= bit;
            self.end = self.end.max(word + 1);
            while self.full < self.end && self.words[self.full] == u64::MAX {
                self.full += 1;
            }
        } else {
            self.words[word] &= !bit;
            self.full = self.full.min(word);
            while self.end > 0 && self.words[self.end - 1] == 0 {
                self.end -= 1;
            }
        }
    }

    /// A short form of the set: the number of full words, and the words after them.
    pub(super) fn key(&self) -> Box<[u64]> {
        let mut key = vec![self.full as u64];
        key.extend_from_slice(&self.words[self.full..self.end]);
        key.into()
    }

    pub(super) fn words(&self) -> &[u64] {
        &self.words[..self.end]
    }
}

pub(super) fn is_subset(less: &[u64], more: &[u64]) -> bool {
    less.len() <= more.len() && less.iter().zip(more).all(|(less, more)| less & !more == 0)
}
