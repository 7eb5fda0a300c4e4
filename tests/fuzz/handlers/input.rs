//! Turns the bytes of an input into values.

use bytes::Bytes;

/// The unread part of an input. After its end, all bytes are 0. The byte 0 always selects the most ordinary value.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl Input<'_> {
    pub(super) fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    pub(super) fn one_of<T: Clone>(&mut self, all: &[T]) -> T {
        all[usize::from(self.byte()) % all.len()].clone()
    }

    pub(super) fn yes(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    pub(super) fn rarely(&mut self) -> bool {
        self.byte() % 8 == 6
    }

    pub(super) fn u64(&mut self) -> u64 {
        self.one_of(&[0, 1, 2, 3, 1 << 31, 1 << 62, 1 << 63, u64::MAX - 1, u64::MAX])
    }

    pub(super) fn u32(&mut self) -> u32 {
        self.one_of(&[0, 1, 2, 1 << 16, 1 << 31, u32::MAX])
    }

    /// Usually returns `right`, so that most requests pass the first checks.
    pub(super) fn mostly<T>(&mut self, right: T, wrong: impl FnOnce(&mut Self) -> T) -> T {
        if self.rarely() { wrong(self) } else { right }
    }

    /// Returns a number near `right`, or an extreme number.
    pub(super) fn near(&mut self, right: u64) -> u64 {
        match self.yes() {
            true => self.u64(),
            false => right.saturating_add_signed(self.one_of(&[0, 1, -1, 2, -100])),
        }
    }

    pub(super) fn few<T>(&mut self, mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.one_of(&[1, 0, 2, 4])).map(|_| one(self)).collect()
    }

    /// Returns a few items. Rarely repeats them until there are `count` items.
    pub(super) fn few_or<T: Clone>(&mut self, count: usize, one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let few = self.few(one);
        if self.byte() % 32 == 30 { few.into_iter().cycle().take(count).collect() } else { few }
    }

    pub(super) fn text(&mut self) -> String {
        let text = self.one_of(&["", " ", "\0", "node-1", "nobody:1", "[::]:99999", "ä"]);
        text.repeat(self.one_of(&[1, 1, 256, 5000]))
    }

    pub(super) fn bytes(&mut self) -> Bytes {
        match self.rarely() {
            true => vec![self.byte(); self.one_of(&[20, 88, 1 << 16])].into(),
            false => (0..self.byte() % 12).map(|_| self.byte()).collect(),
        }
    }
}
