//! Counts what a rehearsal has compared and what it has not, shows its progress, and gives the verdict.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use lovebird_core::ports::runtime::Instant;

use super::Digests;
use super::digests::{DigestReader, DigestWriter};
use crate::shards::GroupId;

/// A terminal shows the progress at this interval. A log gets one line for each [`LOGGED_EVERY`] of them.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const LOGGED_EVERY: u32 = 20;

/// The clock is read after this many records.
const RECORDS_PER_LOOK: u64 = 64;

/// The report lists at most this many things that were not compared.
const GAPS_LISTED_MAX: usize = 20;

/// The result of a rehearsal that could read its files. The numbers are the exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::history) enum Verdict {
    /// The digests are written, or this build agrees with all of them.
    Passed = 0,
    Failed = 1,
    /// Nothing differs, but there are no digests, or some of them were not compared.
    Incomplete = 3,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Migration {
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) is_on_disk: bool,
}

/// The groups with the same [`Migration`].
#[derive(Default)]
struct Migrated {
    groups: u64,
    time: Duration,
    bytes: u64,
    slowest: (Duration, String),
}

pub(super) struct Report {
    began: Instant,
    intervals_shown: u32,
    records: u64,
    pub(super) groups: usize,
    pub(super) equal_records: u64,
    pub(super) equal_states: u64,
    pub(super) equal_snapshots: u64,
    /// The records without a digest: those after the last one of their group, and all others.
    newer_records: u64,
    uncovered_records: u64,
    gaps: Vec<String>,
    gaps_not_listed: u64,
    has_missed: bool,
    migrations: BTreeMap<Migration, Migrated>,
}

/// Names a range of records.
pub(super) fn records(first: u64, last: u64) -> String {
    if first == last { format!("record {first}") } else { format!("records {first} to {last}") }
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Report {
    pub(super) fn new() -> Report {
        Report {
            began: Instant::now(),
            intervals_shown: 0,
            records: 0,
            groups: 0,
            equal_records: 0,
            equal_states: 0,
            equal_snapshots: 0,
            newer_records: 0,
            uncovered_records: 0,
            gaps: Vec::new(),
            gaps_not_listed: 0,
            has_missed: false,
            migrations: BTreeMap::new(),
        }
    }

    pub(super) fn count_record(&mut self, label: &str, index: u64) {
        self.records += 1;
        if !self.records.is_multiple_of(RECORDS_PER_LOOK) {
            return;
        }
        let intervals = self.began.until(Instant::now()).div_duration_f32(PROGRESS_INTERVAL) as u32;
        let before = std::mem::replace(&mut self.intervals_shown, intervals);
        if intervals > before {
            let line = format!("replayed {} records: group {label} is at record {index}", self.records);
            // A closed stderr must not end the rehearsal.
            let _ = match io::stderr().is_terminal() {
                true => write!(io::stderr(), "\r{line}\x1b[K"),
                false if intervals / LOGGED_EVERY > before / LOGGED_EVERY => writeln!(io::stderr(), "{line}"),
                false => Ok(()),
            };
        }
    }

    /// Counts a record for which there is no digest.
    pub(super) fn count_uncovered(
        &mut self,
        digests: &Digests<DigestWriter, DigestReader>,
        group: GroupId,
        index: u64,
    ) {
        let Digests::Compare(reader) = digests else { return };
        match reader.groups.get(&group).is_some_and(|coverage| coverage.last < index) {
            true => self.newer_records += 1,
            false => self.uncovered_records += 1,
        }
    }

    /// Lists something that no run on these files could compare.
    pub(super) fn note(&mut self, gap: String) {
        match self.gaps.len() < GAPS_LISTED_MAX {
            true => self.gaps.push(gap),
            false => self.gaps_not_listed += 1,
        }
    }

    /// Lists something that this run should have compared.
    pub(super) fn miss(&mut self, gap: String) {
        self.has_missed = true;
        self.note(gap);
    }

    pub(super) fn add_migration(&mut self, label: &str, migration: Migration, time: Duration, bytes: u64) {
        let migrated = self.migrations.entry(migration).or_default();
        migrated.groups += 1;
        migrated.time += time;
        migrated.bytes += bytes;
        if time >= migrated.slowest.0 {
            migrated.slowest = (time, label.to_owned());
        }
    }

    /// Writes the report. `selects` says whether the run was asked for the group with a label.
    pub(super) fn conclude(
        mut self,
        finding: Option<String>,
        mut digests: Digests<DigestWriter, DigestReader>,
        selects: &dyn Fn(&str) -> bool,
        out: &mut dyn Write,
    ) -> io::Result<Verdict> {
        if self.intervals_shown > 0 && io::stderr().is_terminal() {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
        let (verdict, conclusion) = match (finding, &mut digests) {
            (Some(finding), _) => {
                self.note("all that follows the finding".to_owned());
                (Verdict::Failed, finding)
            }
            (None, Digests::None) => {
                self.note("all replies and events, and the states between the snapshots".to_owned());
                let text = "Nothing has failed, but without digests most differences cannot show. Write them with the deployed build.\n";
                (Verdict::Incomplete, text.to_owned())
            }
            (None, Digests::Write(writer)) => {
                writer.finish()?;
                let verdict = if self.has_missed { Verdict::Incomplete } else { Verdict::Passed };
                (verdict, format!("The digests are in {}.\n", writer.path.display()))
            }
            (None, Digests::Compare(reader)) => {
                self.list_gaps(reader, selects);
                match self.has_missed {
                    true => (Verdict::Incomplete, "Nothing differs, but not all was compared.\n".to_owned()),
                    false => (Verdict::Passed, "This build agrees with all the digests.\n".to_owned()),
                }
            }
        };
        let text = self.summary(matches!(digests, Digests::Compare(_))) + &conclusion;
        // The exit code counts, even if nobody reads the report.
        match out.write_all(text.as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(verdict),
        }
    }

    fn list_gaps(&mut self, reader: &DigestReader, selects: &dyn Fn(&str) -> bool) {
        for coverage in reader.groups.values().filter(|coverage| selects(&coverage.label)) {
            let label = &coverage.label;
            if let missing @ 1.. = coverage.records.saturating_sub(coverage.read_records) {
                self.miss(format!(
                    "{} of group {label}, which only the digests have",
                    counted(missing, "record")
                ));
            } else if let Some(state) = coverage.last_state.filter(|_| !coverage.has_read_last_state) {
                self.miss(format!(
                    "the state of group {label} at record {}, which only the digests have",
                    state.index
                ));
            }
        }
        if self.uncovered_records > 0 {
            self.miss(format!("{} that the digests lack", counted(self.uncovered_records, "record")));
        }
        // An archive grows while it is rehearsed. So these records must not fail a pipeline.
        if self.newer_records > 0 {
            self.note(format!("{} after the end of the digests", counted(self.newer_records, "record")));
        }
        if self.equal_records == 0 {
            self.miss("any command: a backup has few records or none, so rehearse an archive".to_owned());
        }
    }

    fn summary(&self, has_digests: bool) -> String {
        let mut rows = Vec::new();
        let seconds = self.began.until(Instant::now()).as_secs_f64();
        let (records, groups) = (counted(self.records, "record"), counted(self.groups as u64, "group"));
        rows.push(("replayed", format!("{records} of {groups}, in {seconds:.1} s")));
        if has_digests {
            let (records, states) =
                (counted(self.equal_records, "record"), counted(self.equal_states, "state"));
            rows.push(("equal", format!("the replies and events of {records}, and {states}")));
        }
        if self.equal_snapshots > 0 {
            rows.push((
                "equal",
                format!("{} that the cluster has written", counted(self.equal_snapshots, "later snapshot")),
            ));
        }
        rows.extend(self.gaps.iter().map(|gap| ("not compared", gap.clone())));
        if self.gaps_not_listed > 0 {
            rows.push(("not compared", format!("and {} more", self.gaps_not_listed)));
        }
        for (Migration { from, to, is_on_disk }, Migrated { groups, time, bytes, slowest }) in
            &self.migrations
        {
            let room = if *is_on_disk { "of further room" } else { "of snapshots" };
            let mut text = format!(
                "{} from version {from} to {to}, in {:.3} s and with {:.1} MiB {room}",
                counted(*groups, "group"),
                time.as_secs_f64(),
                *bytes as f64 / f64::from(1 << 20),
            );
            if *groups > 1 {
                text += &format!(". The slowest is {}, with {:.3} s", slowest.1, slowest.0.as_secs_f64());
            }
            rows.push(("migrated", text));
        }
        rows.iter().map(|(head, text)| format!("{head:<13} {text}\n")).collect::<String>() + "\n"
    }
}
