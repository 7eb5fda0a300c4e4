//! How old the keys and sessions of a group are, and which keys have left early. Only the leader decides that, and writes it into the log.
//!
//! Log time may jump: after an outage of all nodes, or when it follows the wall clocks. Nobody knows how much time has really passed then.
//! So keys and sessions age by *seen* time, which is log time without its jumps. Only the deadline of a timed key is in log time.

use serde::{Deserialize, Serialize};

use crate::format::once::Once;
use crate::format::record::Number;
use crate::planted::{self, Bug};

/// See the module. The log and the snapshots have it in bincode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aging {
    /// The nanoseconds of log time that no running node has seen pass.
    pub(crate) unseen: u64,
    pub(crate) evicted: Evicted,
}

/// The keys that have left before their end. All of them carry their time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Evicted {
    /// Each key that may leave has left, if its command has at most this log index.
    pub(super) through: u64,
    /// The oldest and the newest second that such a key has carried.
    pub(super) stamps: (u32, u32),
    /// The last end of such a key, in seen time. From then on, all of them have expired anyway.
    pub(super) until: u32,
}

/// All that decides whether a key is still remembered.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Moment {
    pub(super) log_second: u32,
    pub(super) seen_second: u32,
    pub(super) evicted: Evicted,
}

impl Aging {
    /// In a `Sessions` entry, the first record has this number if it holds a new value. An opening never has a number.
    pub(crate) const NUMBER: Number = Number { session: 1, sequence: 3, window: 0 };

    /// The seen time at this log time.
    #[inline]
    pub(crate) fn seen(&self, time: u64) -> u64 {
        time.saturating_sub(self.unseen)
    }

    #[inline]
    pub(crate) fn at(&self, time: u64) -> Moment {
        let second = |time: u64| u32::try_from(time / 1_000_000_000).unwrap_or(u32::MAX);
        Moment { log_second: second(time), seen_second: second(self.seen(time)), evicted: self.evicted }
    }
}

impl Moment {
    /// The last second in which a new key is remembered.
    pub(super) fn end_of(&self, key: &Once) -> u32 {
        if Once::is_timed(key.id) { key.seconds } else { self.seen_second.saturating_add(key.seconds) }
    }

    /// The seconds for which a new key would be remembered. `None` if its deadline has passed.
    pub(crate) fn life_of(&self, key: &Once) -> Option<u32> {
        if Once::is_timed(key.id) { key.seconds.checked_sub(self.log_second) } else { Some(key.seconds) }
    }

    /// The times of the keys that have left, while one of them would still be remembered otherwise.
    pub(super) fn evicted_stamps(&self) -> Option<(u32, u32)> {
        let Evicted { through, stamps, until } = self.evicted;
        (through > 0 && until >= self.seen_second).then_some(stamps)
    }

    /// Whether a key that the group does not know may be one that has left. A key without a note does not show its time.
    pub(crate) fn may_have_evicted(&self, key: &Once) -> bool {
        let Some((oldest, newest)) = self.evicted_stamps() else { return false };
        let newest = if planted::is(Bug::EvictBeyondRange) { oldest } else { newest };
        !Once::is_timed(key.id) && (key.note.more_hash == 0 || (oldest..=newest).contains(&key.note.stamp))
    }

    /// The age in seconds up to which a key that carries its time is known. `None` unless keys have left.
    pub(crate) fn window(&self) -> Option<u32> {
        self.evicted_stamps().map(|(_, newest)| self.log_second.saturating_sub(newest))
    }
}
