//! Measures the time of a durable append.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use lovebird_benchmark::{Latencies, Rng};

use super::period::Period;
use super::ring_file::RingFile;
use crate::system::Outcome;

/// Size of an append: one page.
const APPEND_BYTES: usize = 4 << 10;

/// Size of the file. The file is large enough for the appends of several seconds, and small enough to create quickly.
const FILE_BYTES: u64 = 16 << 20;

/// Appends 4 KiB and syncs in a loop. Each of the `writers` has its own file below `dir`. Three writers act like the three nodes of a
/// cluster that share one disk.
pub(crate) fn appends(dir: &Path, writers: usize, time: Duration) -> Outcome<Latencies> {
    let rings: Result<Vec<RingFile>, io::Error> = (0..writers)
        .map(|writer| RingFile::create(&dir.join(format!("appends-{writer}")), FILE_BYTES))
        .collect();
    let rings = rings?;
    let period = Period::of(time);
    let mut all = Latencies::new();
    thread::scope(|scope| {
        let writing: Vec<_> =
            rings.into_iter().map(|ring| scope.spawn(move || write(ring, period))).collect();
        for writer in writing {
            all.add(&writer.join().map_err(|_| "a writer panicked")??);
        }
        Ok(all)
    })
}

fn write(mut ring: RingFile, period: Period) -> io::Result<Latencies> {
    let mut bytes = vec![0; APPEND_BYTES];
    Rng::new(0).fill(&mut bytes);
    let mut latencies = Latencies::new();
    loop {
        let begun = Instant::now();
        ring.append(&bytes)?;
        ring.sync()?;
        let now = Instant::now();
        if period.counts(now) {
            latencies.record(now - begun);
        } else if period.is_over(now) {
            return Ok(latencies);
        }
    }
}
