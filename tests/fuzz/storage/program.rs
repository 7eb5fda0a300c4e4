//! Reads an input from front to back. After the end of the input, all numbers are 0, so that every input is valid.

/// The part of an input that is not read yet.
pub struct Program<'a>(&'a [u8]);

impl<'a> Program<'a> {
    /// Begins to read `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Program(bytes)
    }

    /// Whether the whole input was read.
    pub fn is_over(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> u8 {
        let Some((byte, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *byte
    }

    /// Reads a number of two bytes.
    pub fn short(&mut self) -> u16 {
        u16::from_le_bytes([self.byte(), self.byte()])
    }

    /// Reads a number of eight bytes.
    pub fn long(&mut self) -> u64 {
        u64::from_le_bytes(std::array::from_fn(|_| self.byte()))
    }

    /// Reads a number below `end`. Returns 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        // Read only one byte if this is enough. The fuzzer can then set the number by changing one byte.
        let number = if end <= 256 { usize::from(self.byte()) } else { usize::from(self.short()) };
        number.checked_rem(end).unwrap_or(0)
    }

    /// Reads `count` bytes, or all remaining bytes if there are fewer.
    pub fn bytes(&mut self, count: usize) -> &'a [u8] {
        let (bytes, rest) = self.0.split_at(count.min(self.0.len()));
        self.0 = rest;
        bytes
    }

    /// Reads all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }
}
