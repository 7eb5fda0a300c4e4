//! The sizes of all measurements.

use std::time::Duration;

/// The sizes of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scale {
    /// Batch sizes, in entries.
    pub(crate) batches: [u64; 4],
    /// Time that a store spends on appends in one round. The time for preparing the batches does not count.
    pub(crate) slice: Duration,
    /// Maximum number of entries in one round, so that fast stores do not fill the disk or the memory.
    pub(crate) slice_entries_max: u64,
    /// Pause between two slices, so that a store can finish its background work.
    pub(crate) pause: Duration,
    /// Number of entries in the log that is opened and read.
    pub(crate) entries: u64,
    /// Number of times that this log is opened, each time by a new process.
    pub(crate) openings: usize,
    /// Number of reads at random positions in an opened log.
    pub(crate) reads: u32,
    /// Number of warm-up reads before the measured reads.
    pub(crate) reads_before: u32,
    /// Size of a snapshot's content.
    pub(crate) snapshot_bytes: u64,
    /// Number of snapshots.
    pub(crate) snapshots: usize,
    /// Before each snapshot, the benchmark measures appends without a snapshot for this long.
    pub(crate) idle: Duration,
}

impl Scale {
    /// The sizes for real results.
    pub(crate) const FULL: Scale = Scale {
        batches: [1, 16, 256, 4096],
        slice: Duration::from_secs(1),
        slice_entries_max: 512 << 10,
        pause: Duration::from_millis(250),
        entries: 1_000_000,
        openings: 5,
        reads: 20_000,
        reads_before: 1_000,
        snapshot_bytes: 512 << 20,
        snapshots: 5,
        idle: Duration::from_secs(3),
    };

    /// Small sizes that check within seconds that everything works.
    pub(crate) const SMOKE: Scale = Scale {
        slice: Duration::from_millis(20),
        slice_entries_max: 4 << 10,
        pause: Duration::ZERO,
        entries: 5_000,
        openings: 1,
        reads: 200,
        reads_before: 10,
        snapshot_bytes: 8 << 20,
        snapshots: 1,
        idle: Duration::from_millis(50),
        ..Scale::FULL
    };
}
