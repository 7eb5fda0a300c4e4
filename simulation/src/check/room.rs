//! Checks that one node's lack of disk space (*room*) affects only that node. While a connected majority of a group has room, no client of
//! the group is refused for lack of room for long.
//!
//! This module follows the refusals. [`Cluster::room_of`](crate::cluster::Cluster::room_of) says who has room.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::error::ProposeError;
use lovebird_core::format::identity::GroupId;

use super::{Checker, Invariant, State};

/// Within this time, the nodes must notice a shortage, take snapshots, purge their logs and hand over.
const PATIENCE: Duration = Duration::from_secs(15);

/// Refusals that are further apart may have different causes. By default, a client's attempt ends after five seconds.
const GAP_MAX: Duration = Duration::from_secs(6);

/// For each group and client, the refusals for lack of room since the client's last acknowledged command. The clients
/// count one by one, because a node may take the small commands of one and refuse the large ones of another.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<(GroupId, u64), Streak>);

struct Streak {
    first: Duration,
    last: Duration,
    reason: String,
}

impl Refusals {
    fn on_outcome(&mut self, group: GroupId, client: u64, error: Option<&ProposeError>, now: Duration) {
        let Some(error) = error else {
            self.0.remove(&(group, client));
            return;
        };
        // A full disk and a quota share their code, so only the text tells them apart.
        let reason = error.to_string();
        if reason.contains("no room") && reason.contains("disk") {
            lovebird_core::sometimes!("a client is refused for lack of room");
            let earlier = self.0.get(&(group, client)).filter(|streak| now - streak.last <= GAP_MAX);
            let first = earlier.map_or(now, |streak| streak.first);
            self.0.insert((group, client), Streak { first, last: now, reason });
        }
    }

    /// Forgets the refusals that are old or justified, and describes those that have lasted too long. `room_of` describes
    /// the room of a group's connected majority, if it has enough.
    fn judge(&mut self, now: Duration, room_of: impl Fn(GroupId) -> Option<String>) -> Vec<String> {
        let mut violations = Vec::new();
        self.0.retain(|(group, client), Streak { first, last, reason }| {
            let Some(room) = (now - *last <= GAP_MAX).then(|| room_of(*group)).flatten() else {
                return false;
            };
            let is_too_long = *last - *first >= PATIENCE;
            if is_too_long {
                violations.push(format!(
                    "group {group} has refused client {client} for {PATIENCE:?}, although a connected majority has room.\n\
                     {room}\nThe client gets: {reason}"
                ));
            }
            !is_too_long
        });
        violations
    }
}

impl State {
    /// Records the outcome of a command in this checker's own group.
    pub(super) fn on_own_outcome(&mut self, client: u64, error: Option<&ProposeError>) {
        match self.whole_run {
            Some(_) => self.pass_on(|group, run| run.on_outcome(group, client, error)),
            None => self.on_outcome(0, client, error),
        }
    }

    fn on_outcome(&mut self, group: GroupId, client: u64, error: Option<&ProposeError>) {
        let now = Duration::from_nanos(self.now_nanos());
        self.refusals.on_outcome(group, client, error, now);
    }
}

impl Checker {
    /// Records that a client's command has failed, or that it was acknowledged. Call this on the checker of group 0.
    pub(crate) fn on_outcome(&self, group: GroupId, client: u64, error: Option<&ProposeError>) {
        self.state().on_outcome(group, client, error);
    }

    /// Judges the recent refusals. Call this often, on the checker of group 0.
    pub(crate) fn check_refusals(&self, room_of: impl Fn(GroupId) -> Option<String>) {
        // `room_of` looks at the nodes, which may report to this checker. So it runs without the lock.
        let mut refusals = std::mem::take(&mut self.state().refusals);
        let violations = refusals.judge(Duration::from_nanos(self.now_nanos()), room_of);
        self.state().refusals = refusals;
        violations.into_iter().for_each(|message| self.violation(Invariant::Liveness, message));
    }
}

#[cfg(test)]
mod tests {
    use lovebird_core::error::Cause;

    use super::*;

    const NO_ROOM: &str = "the disks of the nodes [1] have no room for commands";

    /// Client 7 gets `outcome` once a second, while client 8 is served. Returns the second of the first violation.
    fn first_violation(outcome: fn(u64) -> Option<&'static str>, has_room: fn(u64) -> bool) -> Option<u64> {
        let mut refusals = Refusals::default();
        (0..60).find(|second| {
            let now = Duration::from_secs(*second);
            let error = outcome(*second).map(|reason| ProposeError::NotCommitted {
                reason: reason.to_owned(),
                cause: Cause::Temporary,
            });
            refusals.on_outcome(0, 7, error.as_ref(), now);
            refusals.on_outcome(0, 8, None, now);
            !refusals.judge(now, |_| has_room(*second).then(String::new)).is_empty()
        })
    }

    #[test]
    fn refusals_count_from_the_moment_at_which_a_majority_has_room() {
        assert_eq!(first_violation(|_| Some(NO_ROOM), |_| true), Some(15));
        assert_eq!(first_violation(|_| Some(NO_ROOM), |second| second >= 20), Some(35));
        assert_eq!(first_violation(|_| Some(NO_ROOM), |_| false), None);
    }

    #[test]
    fn refusals_that_pass_and_other_errors_are_allowed() {
        assert_eq!(first_violation(|second| (second % 10 > 0).then_some(NO_ROOM), |_| true), None);
        let rarely = |second| Some(if second % 10 == 0 { NO_ROOM } else { "no node leads" });
        assert_eq!(first_violation(rarely, |_| true), None);
    }
}
