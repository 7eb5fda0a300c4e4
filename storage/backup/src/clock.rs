//! The times of cuts. They are stored as nanoseconds since the Unix epoch.

use std::time::{Duration, SystemTime};

use lovebird_core::ports::transport::backups::Cut;
use time::OffsetDateTime;

pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// Clocks that differ by more are not both right.
pub(crate) const CLOCKS_APART_MAX: Duration = Duration::from_secs(10);

/// The time of a cut, in whole milliseconds.
pub(crate) fn time_of(cut: &Cut) -> u64 {
    cut.log_time.checked_next_multiple_of(NANOS_PER_MILLI).unwrap_or(cut.log_time)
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
    let utc = OffsetDateTime::UNIX_EPOCH + Duration::from_nanos(unix_nanos(time));
    let (year, month, day) = utc.to_calendar_date();
    let (hour, minute, second, milli) = utc.to_hms_milli();
    format!("{year}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z", u8::from(month))
}
