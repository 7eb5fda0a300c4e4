//! Finds the record that is to blame when a process ends again and again.
//!
//! A crash counts against each record that is running, in all groups of the node. So the attempts after which a record
//! would be given up run one at a time. A slow record then survives beside one that crashes.

use std::sync::Mutex;
use std::time::Duration;

use crate::format::identity::GroupId;
use crate::ports::runtime::{Instant, lock};

#[derive(Default)]
pub(super) struct LastAttempts(Mutex<Option<Turn>>);

#[derive(Clone, Copy)]
struct Turn {
    group: GroupId,
    index: u64,
    /// When the turn ends at the latest. A record that hangs must not hold up the other groups for ever.
    until: Instant,
}

impl LastAttempts {
    /// Takes the turn for the last attempt at a record. Returns `false` while a record of another group has the turn.
    pub(super) fn begin(&self, group: GroupId, index: u64, time_limit: Duration) -> bool {
        let mut turn = lock(&self.0);
        let now = Instant::now();
        let is_free = turn.is_none_or(|turn| turn.group == group || turn.until <= now);
        if is_free {
            *turn = Some(Turn { group, index, until: now + time_limit.min(TURN_MAX) });
        }
        is_free
    }

    /// Called when no crash can count against the records of `group` up to this log index any more.
    pub(super) fn end(&self, group: GroupId, index: u64) {
        lock(&self.0).take_if(|turn| turn.group == group && turn.index <= index);
    }
}

/// The length of a turn if records have no shorter limit.
const TURN_MAX: Duration = Duration::from_secs(3600);
