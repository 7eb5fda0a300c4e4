//! The rules for one timer. Old logs replay by them, and snapshots and stores hold these fields, so neither may ever change.

use std::time::{Duration, SystemTime};

use lovebird_core::planted::{self, Bug};
use lovebird_core::service::context::Context;
use lovebird_core::service::wakes::Claim;
use serde::{Deserialize, Serialize};

/// A wake that is later than this has met an outage.
const DELAY_MAX_NS: u64 = 1_000_000_000;

/// Even the holder of a very short lease needs this long to find the new leader.
const GRACE_MIN_NS: u64 = 2_000_000_000;

/// A timer, or a lease.
///
/// Log time goes on during an outage, when no holder can renew its lease. So a lease that falls due after an election, or more than a
/// second late, gets a *grace*: it runs once more for its duration, and for at least two seconds. It gets at most one grace for each
/// renewal, so a dead holder loses it however many elections come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Timer {
    pub(super) deadline_ns: u64,
    lease: Option<Lease>,
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
struct Lease {
    token: u64,
    duration_ns: u64,
    /// The term of the last renewal. `None` if the lease can get no grace before the next one.
    term: Option<u64>,
}

/// What becomes of a timer that is due.
pub(super) enum Due {
    Fires,
    Stays(Timer),
}

impl Timer {
    /// The log time at which the timer is due. A grace may postpone the end of a lease.
    pub fn deadline(&self) -> SystemTime {
        time_of(self.deadline_ns)
    }

    /// The fencing token, if this is a lease.
    pub fn token(&self) -> Option<u64> {
        self.lease.map(|lease| lease.token)
    }

    /// Whether the timer is set aside, because `wake` has failed at it.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub(super) fn at(deadline: SystemTime) -> Timer {
        Timer { deadline_ns: nanos_at(deadline), lease: None, has_failed: false }
    }

    pub(super) fn after(context: &Context, delay: Duration) -> Timer {
        let deadline_ns = nanos_at(context.time()).saturating_add(nanos_in(delay));
        Timer { deadline_ns, lease: None, has_failed: false }
    }

    /// The token for a new lease. It follows log time in microseconds. Unlike a log index, that does not go back with a restore, and it
    /// still fits a number in JavaScript.
    pub(super) fn token_after(last_token: u64, context: &Context) -> u64 {
        (last_token + 1).max(nanos_at(context.time()) / 1000)
    }

    pub(super) fn lease(context: &Context, duration: Duration, token: u64) -> Timer {
        let lease = Lease { token, duration_ns: nanos_in(duration), term: Some(context.term()) };
        Timer { lease: Some(lease), ..Timer::after(context, duration) }
    }

    pub(super) fn renewed(self, context: &Context, token: u64) -> Option<Timer> {
        let lease = self.lease.filter(|lease| lease.token == token)?;
        Some(Timer::lease(context, Duration::from_nanos(lease.duration_ns), token))
    }

    pub(super) fn retried(self) -> Option<Timer> {
        self.has_failed.then_some(Timer { has_failed: false, ..self })
    }

    /// Decides about the first timer of a set. Returns `None` if it is not due, or if this wake has had its timer.
    pub(super) fn claim(self, context: &Context) -> Option<Due> {
        let claim = context.claim_timer(self.deadline_ns)?;
        let mut without_grace =
            Timer { lease: self.lease.map(|lease| Lease { term: None, ..lease }), ..self };
        if claim == Claim::SetAside {
            return Some(Due::Stays(Timer { has_failed: true, ..without_grace }));
        }

        let now = nanos_at(context.time());
        let has_met_outage = |term| term != context.term() || now - self.deadline_ns > DELAY_MAX_NS;
        let Some(lease) = self.lease.filter(|lease| lease.term.is_some_and(has_met_outage)) else {
            return Some(Due::Fires);
        };
        if planted::is(Bug::GraceWithoutEnd) {
            without_grace.lease = Some(Lease { term: Some(context.term()), ..lease });
        }
        let deadline_ns = now.saturating_add(lease.duration_ns.max(GRACE_MIN_NS));
        Some(Due::Stays(Timer { deadline_ns, ..without_grace }))
    }
}

pub(super) fn time_of(nanos: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(nanos)
}

fn nanos_at(time: SystemTime) -> u64 {
    nanos_in(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn nanos_in(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
