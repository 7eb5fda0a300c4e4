//! Keeps an image from filling the disk. The next commit would fail, and stop a node that is sound.

use std::io::{self, Write};

/// A copy leaves a quarter of the free space, or this much.
const RESERVE_BYTES_MAX: u64 = 256 << 20;

/// A copy looks at the free space again after this many bytes.
const CHECK_BYTES: usize = 1 << 20;

/// Fails unless a copy of `bytes` bytes fits. Returns the space that must stay free.
pub(crate) fn check(free_bytes: Option<u64>, bytes: u64) -> io::Result<u64> {
    let Some(free) = free_bytes else { return Ok(0) };
    let reserve = RESERVE_BYTES_MAX.min(free / 4);
    let needed = bytes.saturating_add(reserve);
    if needed <= free {
        return Ok(reserve);
    }
    let text = format!(
        "a copy of the store needs at least {} MiB, but only {} MiB are free",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, text))
}

/// A writer that fails before the disk is full.
pub(super) struct LeavingRoom<'a> {
    out: &'a mut dyn Write,
    free_bytes: &'a dyn Fn() -> Option<u64>,
    reserve: u64,
    unchecked: usize,
}

impl<'a> LeavingRoom<'a> {
    pub(super) fn new(
        out: &'a mut dyn Write,
        free_bytes: &'a dyn Fn() -> Option<u64>,
        bytes: u64,
    ) -> io::Result<Self> {
        Ok(LeavingRoom { out, free_bytes, reserve: check(free_bytes(), bytes)?, unchecked: 0 })
    }
}

impl Write for LeavingRoom<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unchecked += bytes.len();
        if self.unchecked >= CHECK_BYTES {
            self.unchecked = 0;
            if (self.free_bytes)().is_some_and(|free| free < self.reserve) {
                return Err(io::Error::new(
                    io::ErrorKind::StorageFull,
                    "a copy of the store would fill the disk: leave room for two",
                ));
            }
        }
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_copy_neither_begins_nor_continues_without_room() {
        let (mib, mut out) = (Cell::new(40), io::sink());
        let free = || Some(mib.get() << 20);
        let refusal = LeavingRoom::new(&mut out, &free, 31 << 20).err().unwrap().to_string();
        assert_eq!(refusal, "a copy of the store needs at least 41 MiB, but only 40 MiB are free");
        let mut copy = LeavingRoom::new(&mut out, &free, 30 << 20).unwrap();
        while copy.write_all(&vec![0; 1 << 20]).is_ok() {
            mib.set(mib.get() - 1);
        }
        assert_eq!(mib.get(), 9);
    }
}
