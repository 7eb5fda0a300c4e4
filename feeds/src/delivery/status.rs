//! How far a feed has come, as operators see it.

use std::time::{Duration, SystemTime};

use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::extension::Backlog;
use serde::{Deserialize, Serialize};

use super::registry::{Kind, Lane, Mode, Start};
use super::scan::{Scan, passed};

/// Stands for the groups that a source reads. No groups can have this name. A new [`Kind`] would keep the clients of
/// earlier releases from reading any status.
pub(crate) const OUTSIDE: &str = "(outside)";

/// A feed, as `lovebird feeds` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FeedStatus {
    /// The name of the feed.
    pub name: String,
    /// The name of its source's groups, or [`FIRST`](crate::FIRST).
    pub source: String,
    /// How it delivers.
    pub kind: Kind,
    /// What operators have ordered.
    pub mode: Mode,
    /// Its cap in each group. The limit on open files of the node that has answered can make it lower than the feed asks for.
    pub hold_bytes: u64,
    /// Why the node that has answered cannot start this feed.
    pub error: Option<String>,
    /// One item for each source group.
    pub groups: Vec<GroupProgress>,
}

impl FeedStatus {
    /// Whether this is a [source](crate::sources). It shows as a link into its target, with one [`GroupProgress`].
    ///
    /// There, `cursor` counts its commands, and `lag_records` is known only while it is 0.
    pub fn is_source(&self) -> bool {
        self.source == OUTSIDE
    }
}

/// How far a feed has come in one source group. The figures may be a fraction of a second old.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupProgress {
    /// The number of the group within its name.
    pub group: u32,
    /// The node that has last run the feed. `None` if it has not begun, or runs in a process that is no node.
    pub node: Option<NodeId>,
    /// The log index up to which all records are delivered.
    pub cursor: u64,
    /// Number of later records. `None` if no replica has answered.
    pub lag_records: Option<u64>,
    /// The age of the oldest one.
    pub lag: Duration,
    /// Their size in the log. For a source: what its outside system retains for it, or 0 if that is unknown.
    pub held_bytes: u64,
    /// Whether the last error still stops the feed.
    pub is_stopped: bool,
    /// Whether the feed cannot continue without a gap or a repeat. It then needs a reset.
    pub is_lost: bool,
    /// The record that cannot be delivered.
    pub failing_record: Option<u64>,
    /// The last error, even if the feed has recovered since.
    pub last_error: Option<String>,
    /// The records that operators have skipped, and when they did so.
    pub skipped: Vec<(u64, SystemTime)>,
}

impl GroupProgress {
    /// Judges a lane by the log after its cursor, if a replica has described that. `now_ns` is the time of the wall clock.
    pub(crate) fn of(
        group: u32,
        lane: Lane,
        backlog: Option<Backlog>,
        hold_bytes: u64,
        now_ns: u64,
    ) -> GroupProgress {
        // No pump notices this while the feed is paused, or its process is down.
        let needs_records = lane.checkpoint.is_some() || lane.now.is_some() || lane.start == Start::First;
        // A lost feed still holds its cap. With a shorter log, `lane` may just be outdated, as on a node that has no registry yet.
        // Or a backup has carried its records.
        let is_purged =
            needs_records && backlog.is_some_and(|backlog| backlog.is_purged && backlog.bytes >= hold_bytes);
        let (cursor, is_known_lost) =
            (lane.position().map_or(0, passed), lane.trouble.as_ref().is_some_and(|trouble| trouble.is_lost));
        let purged = (is_purged && !is_known_lost)
            .then(|| format!("the feed is lost: the log no longer has record {}", lane.index() + 1));
        // The log does not know the age of a purged or carried record. It is at most that of the cursor.
        let cursor_ns = lane
            .position()
            .filter(|at| Scan::of(*at).is_none())
            .map(|at| at.time_ns())
            .filter(|time| *time > 0 && backlog.is_some_and(|log| log.is_purged));
        let age_ns = cursor_ns.map(|time| now_ns.saturating_sub(time)).or(backlog.and_then(|log| log.age_ns));
        GroupProgress {
            group,
            node: lane.node,
            cursor,
            lag_records: backlog.map(|backlog| backlog.end.index().saturating_sub(cursor)),
            lag: Duration::from_nanos(age_ns.unwrap_or(0)),
            held_bytes: backlog.map_or(0, |backlog| backlog.bytes),
            is_stopped: is_purged || lane.trouble.is_some(),
            is_lost: is_purged || is_known_lost,
            failing_record: lane.trouble.and_then(|trouble| trouble.record),
            last_error: purged.or(lane.last_error),
            skipped: lane
                .skips
                .into_iter()
                .map(|(record, stamp)| (record, SystemTime::UNIX_EPOCH + Duration::from_nanos(stamp)))
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use lovebird_core::format::position::Position;

    use super::*;

    /// A lane after record 4 with a cap of 100 bytes, at the time 1000. The log ends with record 10.
    fn progress(is_purged: bool, bytes: u64) -> GroupProgress {
        let lane = Lane { now: Some(Position::new(1, 4, 400)), ..Lane::default() };
        let log =
            Backlog { end: Position::new(1, 10, 900), time_ns: None, age_ns: Some(50), bytes, is_purged };
        GroupProgress::of(0, lane, Some(log), 100, 1000)
    }

    #[test]
    fn a_lane_lags_by_the_records_after_its_cursor() {
        let shown = progress(false, 500);
        assert_eq!(
            (shown.cursor, shown.lag_records, shown.lag.as_nanos(), shown.is_lost),
            (4, Some(6), 50, false)
        );
    }

    #[test]
    fn a_purge_proves_a_loss_only_if_the_log_has_reached_the_cap() {
        assert!(!progress(true, 99).is_lost);
        let lost = progress(true, 100);
        assert!(lost.is_lost && lost.is_stopped);
        assert_eq!(lost.lag.as_nanos(), 600);
        assert_eq!(lost.last_error.unwrap(), "the feed is lost: the log no longer has record 5");
    }
}
