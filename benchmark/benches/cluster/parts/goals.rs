//! Goals that compare two figures.

use std::time::Duration;

use lovebird_benchmark::{Goal, duration, grouped, mebibytes, times};

/// Two peaks of memory count as the same up to this ratio.
const MEMORY_NOISE: f64 = 1.2;

/// Creates a goal: `ours` must be at least `ratio` times as high as `theirs`. Both are rates in calls per second.
pub(super) fn at_least(figure: &str, whose: &str, ratio: f64, ours: f64, theirs: f64) -> Goal {
    Goal {
        figure: figure.to_owned(),
        goal: format!("at least {} of {whose}", times(ratio)),
        measured: format!("{} ({}/s to {}/s)", times(ours / theirs), grouped(ours), grouped(theirs)),
        met: ours >= ratio * theirs,
    }
}

/// Creates a goal: the cost `ours` may be at most `ratio` times as high as `theirs`. `show` formats both.
pub(super) fn at_most(
    figure: &str,
    whose: &str,
    ratio: f64,
    [ours, theirs]: [f64; 2],
    show: fn(f64) -> String,
) -> Goal {
    Goal {
        figure: figure.to_owned(),
        goal: format!("at most {} of {whose}", times(ratio)),
        measured: format!("{} ({} to {})", times(ours / theirs), show(ours), show(theirs)),
        met: ours <= ratio * theirs,
    }
}

/// Creates a goal for the peaks of memory with a large state and with a small one.
pub(super) fn same_memory(whose: &str, small_mb: u64, peaks: [u64; 2]) -> Goal {
    let peaks = peaks.map(|bytes| bytes as f64);
    at_most(
        &format!("peak memory of {whose}"),
        &format!("that with {small_mb} MB"),
        MEMORY_NOISE,
        peaks,
        mebibytes,
    )
}

pub(super) fn seconds(seconds: f64) -> String {
    duration(Duration::from_secs_f64(seconds))
}
