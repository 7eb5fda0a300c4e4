//! Slows a snapshot down while the replica applies commands, so that the commands get most of the processor and the disk.

use std::io::{self, Read, Write};
use std::time::Duration;

use crate::ports::runtime::{self, Instant};

/// A snapshot may rest after this number of bytes. A smaller snapshot never rests.
const SLICE_BYTES: usize = 256 << 10;

/// After each slice, the snapshot rests this many times as long as the slice took. So under load, it takes up to eight times as long.
const REST_FACTOR: u32 = 7;

/// Longest rest. A slice may have been slow for other reasons, such as a paused process.
const REST_MAX: Duration = Duration::from_millis(50);

/// The replica counts as busy for this time after it has applied a record. The time is short, so that rare writes hardly slow a snapshot.
const BUSY_FOR: Duration = Duration::from_millis(10);

/// A reader or a writer that rests between slices while the replica is busy. It blocks its thread.
pub(super) struct Paced<'a, T> {
    inner: T,
    /// Returns the log index of the last applied record.
    reached: &'a dyn Fn() -> u64,
    seen: u64,
    busy_until: Instant,
    slice_begun: Instant,
    slice_left: usize,
}

impl<'a, T> Paced<'a, T> {
    pub(super) fn new(inner: T, reached: &'a dyn Fn() -> u64) -> Self {
        let now = Instant::now();
        Paced { inner, reached, seen: reached(), busy_until: now, slice_begun: now, slice_left: SLICE_BYTES }
    }

    /// Returns how many of the `wanted` bytes belong to the current slice. If the slice is complete, rests first.
    fn allow(&mut self, wanted: usize) -> usize {
        if self.slice_left == 0 {
            runtime::rest(self.rest_at(Instant::now()));
            (self.slice_begun, self.slice_left) = (Instant::now(), SLICE_BYTES);
        }
        wanted.min(self.slice_left)
    }

    fn rest_at(&mut self, now: Instant) -> Duration {
        let reached = (self.reached)();
        if reached != self.seen {
            (self.seen, self.busy_until) = (reached, now + BUSY_FOR);
        }
        match now < self.busy_until {
            true => (self.slice_begun.until(now) * REST_FACTOR).min(REST_MAX),
            false => Duration::ZERO,
        }
    }
}

impl<T: Write> Write for Paced<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.slice_left == 0 && self.slice_begun < self.busy_until {
            // Many short syncs delay the log's own syncs less than a few long ones.
            self.inner.flush()?;
        }
        let allowed = self.allow(bytes.len());
        self.inner.write(&bytes[..allowed]).inspect(|written| self.slice_left -= written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for Paced<'_, T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let allowed = self.allow(bytes.len());
        self.inner.read(&mut bytes[..allowed]).inspect(|read| self.slice_left -= read)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_snapshot_rests_only_while_records_are_applied() {
        let applied = Cell::new(5);
        let reached = || applied.get();
        let mut paced = Paced::new(io::sink(), &reached);
        let begun = paced.slice_begun;
        let mut rest_after = |ms| paced.rest_at(begun + Duration::from_millis(ms));
        assert_eq!(rest_after(1), Duration::ZERO);
        applied.set(6);
        assert_eq!(rest_after(2), Duration::from_millis(2) * REST_FACTOR);
        assert_eq!(rest_after(8), REST_MAX);
        assert_eq!(rest_after(13), Duration::ZERO);
    }
}
