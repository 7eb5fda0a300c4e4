//! Decides which snapshots and entries a node keeps, and warns before it deletes what a registered subscriber needs.
//!
//! The history consists of *stretches*: a snapshot, or the initial state, and the entries up to the next snapshot. The node deletes whole
//! stretches, the oldest first. It never deletes the newest one.
//!
//! # The age of a snapshot
//!
//! While the node runs, it measures ages with its monotonic clock, so no timestamp matters. After a start, it must estimate the ages of
//! the snapshots that it finds. It has two estimates for each: by its own wall clock, and by the log time of its own last entry. It takes
//! the lower one. So one wrong clock or timestamp cannot hasten a deletion. It cannot block one either, because every age grows from there.
//!
//! Both estimates are wrong if a whole cluster has started with a wrong clock, because log time then comes from that clock. So the node
//! deletes nothing by age for a [short time](GRACE_MAX) after its start.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::bookmarks::Estimate;
use super::{LivePast, NodeHistory};
use crate::format::entry::EntryId;
use crate::format::identity::GroupId;
use crate::ports::metadata_store::Need;
use crate::ports::past::{Base, Past};
use crate::ports::runtime::{self, Instant, lock};

/// Shortest time between two checks by the clock.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// A warning about a subscriber shows for this time after the last check that has confirmed it.
const WARNING_TIME: Duration = Duration::from_secs(10);

/// A snapshot from the leader adds a file at any time. So the node looks at its files at least this often.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// After a start, no snapshot is too old for this time, or for a quarter of the limit if that is less.
const GRACE_MAX: Duration = Duration::from_secs(3600);

/// The subject of that warning.
const ALARM: &str = "subscribers";

/// How much history a node keeps of each group. The node deletes the oldest history as soon as any one of these limits allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    /// The node needs no history that is older than this.
    pub time: Duration,
    /// The snapshots and the log's entries together may take this much space. The newest snapshot and the log after it always stay.
    pub bytes: u64,
    /// The node needs no history before the last so many records.
    pub records: u64,
}

/// The start of a stretch.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    base: Base,
    age: Duration,
}

impl Keep {
    /// The position of the oldest stretch that stays. `log_bytes` returns the size of the entries after a base, or `None` if they are too many.
    fn oldest(&self, stretches: &[Stretch], applied: u64, log_bytes: impl Fn(&Base) -> Option<u64>) -> usize {
        let mut file_bytes: u64 = stretches.iter().map(|stretch| stretch.base.file_bytes).sum();
        let stays = |pair: &[Stretch]| {
            let (files, next) = (file_bytes, pair[1]);
            file_bytes -= pair[0].base.file_bytes;
            next.age < self.time
                && applied.saturating_sub(next.base.index) < self.records
                && log_bytes(&pair[0].base).is_some_and(|log| files + log <= self.bytes)
        };
        stretches.windows(2).position(stays).unwrap_or(stretches.len().saturating_sub(1))
    }

    /// The limits at which the node warns of a subscriber.
    fn three_quarters(self) -> Keep {
        Keep {
            time: self.time - self.time / 4,
            bytes: self.bytes - self.bytes / 4,
            records: self.records - self.records / 4,
        }
    }
}

/// The age of a snapshot with the log time `taken` that a node finds at its start; see the module.
fn age_at_start(taken: u64, wall_clock: u64, last_log_time: u64) -> Duration {
    let by_log = last_log_time.saturating_sub(taken);
    Duration::from_nanos(wall_clock.checked_sub(taken).map_or(by_log, |by_clock| by_clock.min(by_log)))
}

/// The settings for one group.
#[derive(Clone, Copy)]
pub(crate) struct KeepSettings {
    pub(crate) group: GroupId,
    /// `None` if the node keeps no history on purpose.
    pub(crate) keep: Option<Keep>,
    /// A further limit, for the log alone.
    pub(crate) log_bytes: u64,
    /// Number of records that the log keeps in any case.
    pub(crate) keep_records: u64,
    pub(crate) wall_clock: fn() -> u64,
}

/// The history that one replica keeps.
pub(crate) struct Retention {
    past: Arc<LivePast>,
    node: Arc<NodeHistory>,
    settings: KeepSettings,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// For each snapshot, a moment and its age at that moment.
    ages: BTreeMap<EntryId, (Instant, Duration)>,
    /// The raft index of the first entry of the oldest stretch that stays.
    first_entry: u64,
}

impl Retention {
    /// Call this before consensus starts.
    pub(super) fn new(past: Arc<LivePast>, node: Arc<NodeHistory>, settings: KeepSettings) -> Self {
        let mut state = State::default();
        if let Some(Keep { time, .. }) = settings.keep {
            let age_max = time - GRACE_MAX.min(time / 4);
            past.snapshots.keep_from(0);
            let (files, last) = (past.snapshots.list(), past.log.state().last);
            let in_log =
                last.and_then(|last| past.log.numbering_at(last.raft_index)).map(|numbering| numbering.time);
            let last_time = in_log.max(files.last().map(|file| file.time)).unwrap_or(0);
            let age = |file: &Base| {
                (Instant::now(), age_at_start(file.time, (settings.wall_clock)(), last_time).min(age_max))
            };
            state.ages = files.iter().filter_map(|file| Some((file.last?, age(file)))).collect();
        }
        Retention { past, node, settings, state: Mutex::new(state) }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.settings.keep.is_some()
    }

    fn stretches(&self) -> Vec<Stretch> {
        let (bases, now) = (self.past.bases(), Instant::now());
        let State { ages, first_entry } = &mut *lock(&self.state);
        ages.retain(|last, _| last.raft_index + 1 >= *first_entry);
        let stretch = |base: Base| {
            let known = base.last.map(|last| *ages.entry(last).or_insert((now, Duration::ZERO)));
            Stretch { base, age: known.map_or(Duration::MAX, |(at, age)| age + at.until(now)) }
        };
        bases.into_iter().filter(|base| base.next_entry() >= *first_entry).map(stretch).collect()
    }

    fn oldest(&self, keep: Keep, log_bytes_max: u64, stretches: &[Stretch]) -> Option<Base> {
        let log_bytes = |base: &Base| {
            Some(self.past.log.bytes_from(base.next_entry())).filter(|bytes| *bytes <= log_bytes_max)
        };
        let place = keep.oldest(stretches, self.past.last_index(), log_bytes);
        stretches.get(place).map(|stretch| stretch.base)
    }

    /// Deletes the snapshots that the limits no longer need. Returns the last entry that the log may purge, if any.
    pub(crate) async fn trim(&self) -> Option<u64> {
        self.warn_of_subscribers();
        let Some(keep) = self.settings.keep else { return Some(u64::MAX) };
        let oldest = self.oldest(keep, self.settings.log_bytes, &self.stretches())?;
        let last = oldest.last?.raft_index;
        if std::mem::replace(&mut lock(&self.state).first_entry, last + 1) <= last {
            crate::sometimes!("a node deletes its oldest history");
            let snapshots = self.past.snapshots.clone();
            runtime::blocking(move || snapshots.keep_from(last)).await;
        }
        Some(last)
    }

    /// The time after which [`Retention::trim`] has work, even without a new snapshot.
    pub(crate) fn next_trim(&self) -> Option<Duration> {
        let (keep, stretches) = (self.settings.keep?, self.stretches());
        let left = stretches.get(1).map_or(Duration::MAX, |next| keep.time.saturating_sub(next.age));
        let is_due = self.oldest(keep, self.settings.log_bytes, &stretches)
            != stretches.first().map(|first| first.base);
        Some(if is_due { CHECK_INTERVAL_MIN } else { left.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX) })
    }

    /// The log index of the last record that the node will soon delete: at its next snapshot, or when the last quarter of a limit is used.
    fn last_endangered(&self) -> u64 {
        let applied = self.past.last_index();
        let by_records = applied.saturating_sub(self.settings.keep_records);
        let Some(keep) = self.settings.keep else { return by_records };
        let mut stretches = self.stretches();
        let next = Base { last: self.past.replica.position().last, index: applied, ..Base::default() };
        stretches.push(Stretch { base: next, age: Duration::ZERO });
        // A subscriber of outputs needs the snapshot, too. So the records that the log keeps anyway do not count here.
        self.oldest(keep.three_quarters(), self.settings.log_bytes / 4 * 3, &stretches)
            .map_or(0, |base| base.index)
    }

    /// Warns if registered subscribers need an endangered record. Returns their number.
    pub(crate) fn warn_of_subscribers(&self) -> usize {
        let telemetry = self.past.replica.telemetry();
        let mut subscribers = self.node.bookmarks.estimates(self.settings.group, self.past.last_index());
        if !subscribers.is_empty() {
            let (endangered, first) =
                (self.last_endangered(), [self.past.log.state().first_index, self.past.first() + 1]);
            let has_lost = |need: Need| need.next < first[usize::from(need.with_outputs)];
            subscribers.retain(|Estimate { need, is_stalled, .. }| {
                // Without `keep`, the next snapshot ends all earlier outputs.
                has_lost(*need)
                    || need.next <= endangered
                    || (*is_stalled && need.with_outputs && !self.is_on())
            });
            if let Some(Estimate { name, need, .. }) =
                subscribers.iter().min_by_key(|it| (!has_lost(it.need), it.need.next))
            {
                let fate = match has_lost(*need) {
                    true => "has deleted",
                    false => "will soon delete: let it catch up, or keep more history",
                };
                let others = if subscribers.len() > 1 {
                    ". `lovebird history` shows more such subscribers"
                } else {
                    ""
                };
                let text = format!("the subscriber {name} still needs records that this node {fate}{others}");
                telemetry.raise_alarm(ALARM, text, WARNING_TIME);
                return subscribers.len();
            }
        }
        telemetry.end_alarm(ALARM);
        0
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const ALL: Keep = Keep { time: Duration::MAX, bytes: u64::MAX, records: u64::MAX };

    /// The oldest log index that stays, with a snapshot of 10 bytes each hour and each 100 records. Each record has one byte.
    fn oldest(keep: Keep) -> u64 {
        let stretch = |hour: u32| Stretch {
            base: Base { index: u64::from(hour) * 100, file_bytes: 10, ..Base::default() },
            age: HOUR * (4 - hour),
        };
        let stretches: Vec<Stretch> = (0..=4).map(stretch).collect();
        stretches[keep.oldest(&stretches, 450, |base| Some(450 - base.index))].base.index
    }

    #[test]
    fn time_and_records_stay_covered_but_bytes_are_a_cap() {
        assert_eq!(oldest(ALL), 0);
        assert_eq!([HOUR * 2, HOUR * 2 + HOUR / 2].map(|time| oldest(Keep { time, ..ALL })), [200, 100]);
        assert_eq!([150, 151].map(|records| oldest(Keep { records, ..ALL })), [300, 200]);
        assert_eq!([280, 279].map(|bytes| oldest(Keep { bytes, ..ALL })), [200, 300]);
        assert_eq!(oldest(Keep { time: HOUR * 3, bytes: 280, records: 150 }), 300);
        assert_eq!(oldest(Keep { time: Duration::ZERO, bytes: 0, records: 0 }), 400);
    }

    #[test]
    fn one_wrong_timestamp_never_makes_a_snapshot_older() {
        let (hour, year) = (HOUR.as_nanos() as u64, HOUR.as_nanos() as u64 * 8760);
        let (taken, now) = (50 * year, 50 * year + hour);
        assert_eq!(age_at_start(taken, now, now), HOUR);
        for wrong in [now + year, now - year] {
            assert_eq!(age_at_start(taken, wrong, now), HOUR, "the wall clock is wrong");
            assert!(age_at_start(taken, now, wrong) <= HOUR, "the last entry is wrong");
        }
        assert_eq!(
            age_at_start(taken + year, now, now + year),
            HOUR,
            "log time has leapt before the snapshot"
        );
    }
}
