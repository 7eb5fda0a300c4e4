//! The times of cuts. They are stored as nanoseconds since the Unix epoch.

use std::time::{Duration, SystemTime};

use lovebird_core::ports::runtime;
use time::UtcDateTime;
use time::macros::format_description;

pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// Clocks that differ by more are not both right.
pub(crate) const CLOCKS_APART_MAX: Duration = Duration::from_secs(10);

/// A time in whole milliseconds.
pub(crate) fn rounded_up(time: u64) -> u64 {
    time.checked_next_multiple_of(NANOS_PER_MILLI).unwrap_or(time)
}

/// No right clock has shown a later time yet, if this machine's clock is right.
pub(crate) fn latest_possible() -> u64 {
    runtime::unix_time().saturating_add(nanos(CLOCKS_APART_MAX))
}

pub(crate) fn system_time(nanos: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos)
}

pub(crate) fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn unix_nanos(time: SystemTime) -> u64 {
    nanos(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

/// A time in UTC with milliseconds, such as `2026-12-31T08:59:18.042Z`.
pub fn rfc3339(time: SystemTime) -> String {
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    let utc = UtcDateTime::UNIX_EPOCH + Duration::from_nanos(unix_nanos(time));
    utc.format(form).expect("a time has all these parts")
}
