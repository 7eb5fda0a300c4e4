//! An error with which a destination tells its feed what to do next.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use crate::SinkError;

/// Says why a delivery has failed. Return it as a [`SinkError`], with `?` or `into`.
///
/// | constructor | the feed |
/// |---|---|
/// | [`try_later`](SinkFailure::try_later), [`try_after`](SinkFailure::try_after) | waits, and blames no record. If the destination stays busy, it also tries smaller batches |
/// | [`send_less`](SinkFailure::send_less) | searches for the largest batch that passes. A single record that is too large is bad |
/// | [`bad_record`](SinkFailure::bad_record) | searches for that record. It stops there, unless it has a [topic for dead letters](crate::Source::dead_letters) |
///
/// After any other error, a panic or a timeout, the feed also searches for a record to blame. But it never leaves that record out, even if
/// it has a topic for dead letters.
#[derive(Debug)]
pub struct SinkFailure {
    pub(crate) advice: Advice,
    cause: SinkError,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Advice {
    TryLater(Option<Duration>),
    SendLess,
    BadRecord,
}

impl SinkFailure {
    /// The destination is down or busy.
    pub fn try_later(cause: impl Into<SinkError>) -> SinkFailure {
        SinkFailure { advice: Advice::TryLater(None), cause: cause.into() }
    }

    /// The destination has asked for this pause, as with HTTP's `Retry-After`. The feed waits for at most an hour.
    pub fn try_after(pause: Duration, cause: impl Into<SinkError>) -> SinkFailure {
        SinkFailure { advice: Advice::TryLater(Some(pause)), cause: cause.into() }
    }

    /// The batch is too large.
    pub fn send_less(cause: impl Into<SinkError>) -> SinkFailure {
        SinkFailure { advice: Advice::SendLess, cause: cause.into() }
    }

    /// The batch has a record that the destination will never take. You need not know which one.
    pub fn bad_record(cause: impl Into<SinkError>) -> SinkFailure {
        SinkFailure { advice: Advice::BadRecord, cause: cause.into() }
    }
}

impl fmt::Display for SinkFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.cause.fmt(f)
    }
}

impl Error for SinkFailure {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.cause)
    }
}
