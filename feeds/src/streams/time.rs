//! Times as nanoseconds since the Unix epoch, in which sources and jobs store them.

use std::time::{Duration, SystemTime};

pub(super) fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Times before 1970 count as 1970, and those after 2554 as 2554.
pub(super) fn nanos_of(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, nanos)
}

pub(super) fn time_of(nanos: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos)
}
