//! Replays the stretch of one group. Compares each record and some states with the digests, and each later snapshot with the replay.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::history::rehearsal::{RecordDigest, Rehearsal, Rehearsed};
use lovebird_core::ports::past::{Base, Past};
use lovebird_core::ports::runtime::Instant;
use lovebird_storage::rescue::BackupPast;
use lovebird_storage::{Disk, ReadOnlyDisk};

use super::report::{Migration, records};
use super::{Digests, Run, Stop};
use crate::history::commands::{difference, record_lines};
use crate::shards::GroupId;

/// The most lines that a finding shows of the difference between two states, and the most characters of each.
const DIFFERENCE_LINES_MAX: usize = 40;
const LINE_CHARS_MAX: usize = 200;

/// The initial budget for hashing states, in hashed values. Hashing that many takes about a second.
const FREE_VALUES: u64 = 8 << 20;

/// What each record adds to that budget. It is a small part of the work that the record itself takes, which is far more with a store.
const VALUES_PER_RECORD: u64 = 2;
const VALUES_PER_RECORD_ON_DISK: u64 = 50;

/// A store must commit before it is hashed, which takes as long as this many values.
const VALUES_PER_COMMIT: u64 = 2000;

/// Decides after which records the state is hashed. That is after each one while it is cheap, and later at a fixed share of the work.
pub(super) struct Budget {
    values: u64,
    each_state: Option<RangeInclusive<u64>>,
}

impl Budget {
    pub(super) fn new(each_state: Option<RangeInclusive<u64>>) -> Budget {
        Budget { values: FREE_VALUES, each_state }
    }

    /// Whether to hash the state after the record `index`. Call this after each record. `cost` is the work that the last hash has taken.
    fn allows(&mut self, index: u64, cost: u64, is_on_disk: bool) -> bool {
        let (earned, cost) = match is_on_disk {
            true => (VALUES_PER_RECORD_ON_DISK, cost + VALUES_PER_COMMIT),
            false => (VALUES_PER_RECORD, cost + 1),
        };
        self.values += earned;
        let is_affordable = cost <= self.values;
        if is_affordable {
            self.values -= cost;
        }
        is_affordable || self.each_state.as_ref().is_some_and(|range| range.contains(&index))
    }
}

pub(super) struct GroupRun<'a, 'r> {
    run: &'a mut Run<'r>,
    id: GroupId,
    label: &'a str,
    service: &'a Rehearsed,
    rehearsal: Rehearsal,
    is_on_disk: bool,
    /// The log index of the last state that was equal, or with which the replay has begun.
    equal_state: u64,
    state_cost: u64,
}

impl<'a, 'r> GroupRun<'a, 'r> {
    /// `later` is the snapshot with which the entries of `past` end. `is_last` says that no stretch follows.
    pub(super) fn replay(
        run: &'a mut Run<'r>,
        (id, label): (GroupId, &'a str),
        service: &'a Rehearsed,
        past: Arc<BackupPast>,
        later: Option<Arc<BackupPast>>,
        is_last: bool,
    ) -> Result<(), Stop> {
        // Read the oldest state.
        let first = past.bases()[0];
        let rehearsal = restore(&past, first, service, label)?;
        let after = rehearsal.index();
        if let Some(reached) = run.reached.get(&id).filter(|reached| **reached < after) {
            run.report
                .note(format!("{} of group {label}, which the archive lacks", records(reached + 1, after)));
        }
        run.report.groups += usize::from(!run.reached.contains_key(&id));
        match &mut run.digests {
            Digests::None => {}
            Digests::Write(writer) => writer.begin(id, label, after)?,
            Digests::Compare(reader) if reader.groups.contains_key(&id) => reader.load(id, after)?,
            Digests::Compare(_) if run.reached.contains_key(&id) => {}
            Digests::Compare(_) => run.report.miss(format!("group {label}, which the digests lack")),
        }
        let is_on_disk = rehearsal.folder().is_some();
        let mut this =
            GroupRun { run, id, label, service, rehearsal, is_on_disk, equal_state: after, state_cost: 0 };
        this.check_state(true, false)?;

        // Replay the entries, through each later snapshot.
        let own = Some(&past).filter(|past| past.state() != first);
        for snapshot in own.into_iter().chain(&later) {
            this.replay_up_to(snapshot.state().next_entry())?;
            this.compare_with(snapshot)?;
        }
        this.replay_up_to(past.end())?;
        if this.rehearsal.index() > after {
            this.check_state(true, true)?;
        }
        this.run.reached.insert(id, this.rehearsal.index());
        if is_last { this.migrate() } else { Ok(()) }
    }

    fn replay_up_to(&mut self, end: u64) -> Result<(), Stop> {
        loop {
            let before = self.rehearsal.index();
            let record = match self.rehearsal.step(end) {
                Ok(Some(record)) => record,
                Ok(None) => return Ok(()),
                Err(reason) if self.rehearsal.index() > before => {
                    return Err(self.at_record("fails", &format!("  failure  {reason}\n")));
                }
                Err(reason) => {
                    let label = self.label;
                    return Err(Stop::Finding(format!(
                        "Group {label} fails after record {before}: {reason}\n"
                    )));
                }
            };
            let index = self.rehearsal.index();
            self.run.report.count_record(self.label, index);
            self.check_record(index, record)?;
            let is_due = matches!(self.run.digests, Digests::Write(_))
                && self.run.budget.allows(index, self.state_cost, self.is_on_disk);
            self.check_state(is_due, true)?;
        }
    }

    fn check_record(&mut self, index: u64, found: RecordDigest) -> Result<(), Stop> {
        let expected = match &mut self.run.digests {
            Digests::None => None,
            Digests::Write(writer) => return Ok(writer.add_record(found)?),
            Digests::Compare(reader) => reader.record(self.id, index)?,
        };
        let Some(expected) = expected else {
            self.run.report.count_uncovered(&self.run.digests, self.id, index);
            return Ok(());
        };
        if expected.input != found.input {
            let text = format!(
                "the digests have another record {index} in group {}: write them from this backup or archive",
                self.label
            );
            return Err(io::Error::other(text).into());
        }
        match (expected.reply == found.reply, expected.events == found.events) {
            (true, true) => {
                self.run.report.equal_records += 1;
                Ok(())
            }
            (false, true) => Err(self.at_record("has another reply", "")),
            (true, false) => Err(self.at_record("has other events", "")),
            (false, false) => Err(self.at_record("has another reply and other events", "")),
        }
    }

    /// Writes the digest of the state if that `is_due`, or compares it if the file has one.
    fn check_state(&mut self, is_due: bool, has_replayed: bool) -> Result<(), Stop> {
        let (index, (version, _)) = (self.rehearsal.index(), self.rehearsal.versions());
        let expected = match &mut self.run.digests {
            Digests::Write(_) if is_due => None,
            Digests::Compare(reader) => match reader.state(self.id, index, version) {
                None => return Ok(()),
                expected => expected,
            },
            _ => return Ok(()),
        };
        let (found, cost) = self.rehearsal.state().map_err(|reason| self.after_record(&reason))?;
        self.state_cost = cost;
        if let Digests::Write(writer) = &mut self.run.digests {
            writer.add_state(found);
            return Ok(());
        }
        if expected != Some(found) {
            return Err(if has_replayed { self.other_state() } else { self.other_first_state() });
        }
        self.run.report.equal_states += u64::from(index > self.equal_state || !has_replayed);
        self.equal_state = index;
        Ok(())
    }

    /// Compares the replayed state with a snapshot that the cluster has written after the same records. This build reads the snapshot, so
    /// the encodings need not be equal.
    fn compare_with(&mut self, snapshot: &Arc<BackupPast>) -> Result<(), Stop> {
        let theirs = restore(snapshot, snapshot.state(), self.service, self.label)?;
        let hash = |rehearsal: &Rehearsal| rehearsal.state().map_err(|reason| self.after_record(&reason));
        let ((expected, _), (found, _)) = (hash(&theirs)?, hash(&self.rehearsal)?);
        // The image of a store may be ahead of its snapshot.
        if (expected.index, expected.version) != (found.index, found.version) {
            return Ok(());
        }
        if expected == found {
            self.run.report.equal_snapshots += 1;
            self.equal_state = found.index;
            return Ok(());
        }
        let texts = [&theirs, &self.rehearsal].map(|rehearsal| rehearsal.state_text().unwrap_or_default());
        let lines = difference(&texts[0], &texts[1]);
        let lines: String = lines
            .lines()
            .take(DIFFERENCE_LINES_MAX)
            .map(|line| format!("{line:.LINE_CHARS_MAX$}\n"))
            .collect();
        let advice = match self.run.digests {
            Digests::None => "To find the record, compare with the digests of the deployed build.\n",
            Digests::Write(_) => {
                "So this build does not do what the cluster did. Write the digests with the deployed code.\n"
            }
            Digests::Compare(_) => "",
        };
        Err(Stop::Finding(format!(
            "Group {} has another state at record {} than the cluster had. The cause lies in {}.\n\
             --- the cluster\n+++ this build\n{lines}{advice}",
            self.label,
            found.index,
            records((self.equal_state + 1).min(found.index), found.index),
        )))
    }

    /// Does what the cluster will do when the newest version of this build comes into force.
    fn migrate(self) -> Result<(), Stop> {
        let GroupRun { run, label, rehearsal, .. } = self;
        let (from, to) = rehearsal.versions();
        if from >= to {
            return Ok(());
        }
        let folder = rehearsal.folder();
        let bytes_before = folder.as_deref().map_or(Ok(0), bytes_in)?;
        let began = Instant::now();
        // Keep `_migrated` until the folder has been measured below, because the store lives only as long as that value.
        let (_migrated, snapshot_bytes) = rehearsal.migrate().map_err(|reason| {
            Stop::Finding(format!(
                "Group {label} fails in its migration from version {from} to {to}: {reason}\n"
            ))
        })?;
        let time = began.until(Instant::now());
        let bytes =
            snapshot_bytes.unwrap_or(folder.as_deref().map_or(Ok(0), bytes_in)?.saturating_sub(bytes_before));
        run.report.add_migration(label, Migration { from, to, is_on_disk: folder.is_some() }, time, bytes);
        Ok(())
    }

    // ----- findings -----

    fn at_record(&self, what: &str, more: &str) -> Stop {
        let (index, label) = (self.rehearsal.index(), self.label);
        let record = self.rehearsal.last_record().map(|record| record_lines(&record)).unwrap_or_default();
        Stop::Finding(format!(
            "Record {index} of group {label} {what}. In this build, it is:\n{record}{more}"
        ))
    }

    fn after_record(&self, reason: &str) -> Stop {
        Stop::Finding(format!(
            "Group {} fails after record {}: {reason}\n",
            self.label,
            self.rehearsal.index()
        ))
    }

    fn other_state(&self) -> Stop {
        let (first, last, label) = (self.equal_state + 1, self.rehearsal.index(), self.label);
        if first == last {
            return self.at_record("leaves another state, or another next timer", "");
        }
        if first > last {
            return Stop::Finding(format!(
                "Group {label} has another state after the new version at record {last}.\n"
            ));
        }
        Stop::Finding(format!(
            "Group {label} has another state at record {last}. The cause lies in {}.\n\
             To find the record, write and compare further digests, with --group {label} --each-state {first}..{last}.\n",
            records(first, last)
        ))
    }

    fn other_first_state(&self) -> Stop {
        Stop::Finding(format!(
            "Group {} has another state at record {}, before any record is replayed. If the digests are from these files, this build \
             reads the snapshot differently or begins with another state. Look for a variant or a field that has moved or has a new name.\n",
            self.label,
            self.rehearsal.index()
        ))
    }
}

fn restore(past: &Arc<BackupPast>, base: Base, service: &Rehearsed, label: &str) -> Result<Rehearsal, Stop> {
    Rehearsal::begin(past.clone(), base, past.seed(), service).map_err(|reason| {
        let hint = match label.split_once('/') {
            Some((name, _)) if !service.store_failure.has_happened() => {
                format!("If `{name}` has a service of its own, add it with `Debugger::groups`.\n")
            }
            _ => String::new(),
        };
        Stop::Finding(format!(
            "Group {label} fails with the state at record {}: {reason}\n{hint}",
            base.index
        ))
    })
}

/// The size of a store's files.
fn bytes_in(folder: &Path) -> io::Result<u64> {
    let sizes = ReadOnlyDisk.list(folder)?.into_iter().map(|name| folder.join(name).metadata());
    // Opening a file of a database would release the locks that this process has on it.
    sizes.map(|file| Ok(file?.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hashed(budget: &mut Budget, cost: u64, records: u64) -> Vec<u64> {
        (1..=records).filter(|index| budget.allows(*index, cost, false)).collect()
    }

    #[test]
    fn a_small_state_is_hashed_after_each_record_and_a_large_one_at_a_fixed_share() {
        assert_eq!(hashed(&mut Budget::new(None), 100, 50_000).len(), 50_000);
        let (cost, records) = (1 << 20, 10 << 20);
        let work = hashed(&mut Budget::new(None), cost, records).len() as u64 * cost;
        assert!((records..=FREE_VALUES + VALUES_PER_RECORD * records).contains(&work), "{work}");
    }

    #[test]
    fn the_states_that_are_asked_for_are_hashed_whatever_they_cost() {
        assert_eq!(hashed(&mut Budget::new(Some(7..=9)), u64::MAX / 2, 20), [7, 8, 9]);
    }
}
