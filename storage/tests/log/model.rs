//! Property test with random operations and crashes. Afterwards, the log must contain all acknowledged entries. Other entries may be lost,
//! but only at the end of the log. The log must also return the same log indexes as a simple model, which counts all records from the
//! beginning.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::fence::{FenceState, count};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::{LogState, LogStore, Vote};
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Fault;
use lovebird_storage::log::inspect::{Verdict, verify};
use lovebird_storage::log::{Check, Log, Options};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::support::*;

/// An operation of the test. Every operation is possible in every state of the log.
#[derive(Clone, Debug)]
enum Action {
    /// Appends entries of the current term. Each number selects the kind of one entry.
    Append(Vec<u8>),
    /// Begins a new term.
    Term,
    /// Removes this number of entries at the end.
    Truncate(u8),
    /// Purges this number of entries.
    Purge(u8),
    /// Replaces the log by a snapshot. The number says by how many entries the snapshot is ahead of the log.
    Install(u8),
    Vote,
    Committed,
    /// Simulates a power loss. The seed selects the unsynced sectors that survive.
    Crash(u64),
    /// Appends entries, or saves a vote if the list is empty. Simulates a power loss during one of the calls to the disk.
    CrashWithin(Vec<u8>, u64),
    /// Closes the log and opens it again.
    Restart,
}

fn actions() -> impl Strategy<Value = Vec<(u8, Action)>> {
    let act = prop_oneof![
        6 => prop::collection::vec(any::<u8>(), 0..6).prop_map(Action::Append),
        1 => Just(Action::Term),
        2 => (0..6u8).prop_map(Action::Truncate),
        2 => (0..12u8).prop_map(Action::Purge),
        1 => (1..9u8).prop_map(Action::Install),
        1 => Just(Action::Vote),
        1 => Just(Action::Committed),
        1 => any::<u64>().prop_map(Action::Crash),
        2 => (prop::collection::vec(any::<u8>(), 0..6), any::<u64>())
            .prop_map(|(kinds, seed)| Action::CrashWithin(kinds, seed)),
        1 => Just(Action::Restart),
    ];
    prop::collection::vec((0..2u8, act), 1..80)
}

/// A very simple log that holds the expected contents of a group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Model {
    pub purged: Option<(EntryId, FenceState)>,
    pub entries: Vec<Entry>,
    pub vote: Option<Vote>,
    committed: Option<EntryId>,
}

impl Model {
    pub fn of(log: &dyn LogStore) -> Model {
        let state = log.state();
        Model {
            purged: state.purged.map(|id| (id, log.numbering_at(id.raft_index).unwrap())),
            entries: log.read(0..u64::MAX, usize::MAX).unwrap(),
            vote: state.vote,
            committed: state.committed,
        }
    }

    pub fn last(&self) -> Option<EntryId> {
        self.entries.last().map(Entry::id).or(self.purged.map(|(id, _)| id))
    }

    fn first(&self) -> u64 {
        self.purged.map_or(0, |(id, _)| id.raft_index + 1)
    }

    fn base(&self) -> FenceState {
        self.purged.map_or(FenceState::default(), |(_, numbering)| numbering)
    }

    /// Returns the state of the record numbering after each entry. Counts all records again, beginning with the first entry.
    pub fn numberings(&self) -> Vec<FenceState> {
        let mut numbering = self.base();
        self.entries
            .iter()
            .map(|entry| {
                numbering = count(numbering, &entry.header).0;
                numbering
            })
            .collect()
    }

    fn end(&self) -> FenceState {
        self.numberings().last().copied().unwrap_or(self.base())
    }

    /// Appends an entry. The function `count` computes the log index of the entry's first record.
    pub fn append(&mut self, mut entry: Entry) {
        entry.header.first_index = count(self.end(), &entry.header).1.unwrap_or(0);
        self.entries.push(entry);
    }
}

/// All versions of one group's log in a test.
#[derive(Default)]
struct Group {
    /// The expected content after each write, oldest first.
    versions: Vec<Model>,
    /// The last version that is known to be durable.
    acknowledged: Arc<Mutex<usize>>,
}

impl Group {
    fn now(&self) -> Model {
        self.versions.last().cloned().unwrap_or_default()
    }

    /// Returns a completion for the write that creates the next version. When this write is durable, the completion marks the new version
    /// and all earlier ones as durable.
    fn acknowledge(&self) -> lovebird_core::ports::log_store::Completion {
        let (version, acknowledged) = (self.versions.len(), self.acknowledged.clone());
        Box::new(move |result| {
            if result.is_ok() {
                *acknowledged.lock().unwrap() = version;
            }
        })
    }
}

struct Test {
    disk: MemoryDisk,
    log: Option<Log>,
    groups: BTreeMap<u32, Group>,
    term: u64,
    open: fn(&MemoryDisk) -> Log,
}

impl Test {
    fn new(open: fn(&MemoryDisk) -> Log) -> Test {
        let disk = MemoryDisk::new();
        let log = Some(open(&disk));
        let group = || Group { versions: vec![Model::default()], ..Group::default() };
        Test { disk, log, groups: BTreeMap::from([(0, group()), (1, group())]), term: 1, open }
    }

    fn act(&mut self, group: u32, act: &Action) {
        match act {
            Action::Term => self.term += 1,
            Action::Restart => {
                self.log = None;
                self.check_whole();
                self.log = Some((self.open)(&self.disk));
                self.groups.values().for_each(|group| {
                    *group.acknowledged.lock().unwrap() = group.versions.len() - 1;
                });
            }
            Action::Crash(seed) => {
                let mut chance = *seed;
                self.disk.crash_keeping(&mut || {
                    // The random generator xorshift64, by Marsaglia. Without `| 1`, the generator would return only zeros for the seed 0.
                    chance = (chance | 1) ^ (chance << 13);
                    chance ^= chance >> 7;
                    chance ^= chance << 17;
                    chance.is_multiple_of(2)
                });
                self.log = Some((self.open)(&self.disk));
                self.check_crash();
            }
            Action::CrashWithin(kinds, seed) => {
                // Make one of the next calls to the disk fail. A write makes two or three calls, or more if it begins a new segment.
                self.disk.fail(Fault::Any, seed % 6 + 1, std::io::ErrorKind::Other);
                let write = if kinds.is_empty() { Action::Vote } else { Action::Append(kinds.clone()) };
                self.write(group, &write);
                self.act(group, &Action::Crash(*seed));
            }
            act => self.write(group, act),
        }
        self.check();
    }

    fn write(&mut self, raft_index: u32, act: &Action) {
        let log = self.log.as_ref().unwrap().group(raft_index);
        let term = self.term;
        let group = self.groups.get_mut(&raft_index).unwrap();
        let mut model = group.now();
        match act {
            Action::Append(kinds) => {
                let mut entries = Vec::new();
                for kind in kinds {
                    let entry = next_entry(&model, term, *kind);
                    entries.push(entry.clone());
                    model.append(entry);
                }
                log.append(entries, group.acknowledge()).unwrap();
            }
            Action::Truncate(entries) => {
                let keep = model.entries.len().saturating_sub(usize::from(*entries));
                model.entries.truncate(keep);
                log.truncate_after(model.last()).unwrap();
            }
            Action::Purge(entries) => {
                let drop = usize::from(*entries).min(model.entries.len());
                let Some(last) = drop.checked_sub(1) else { return };
                model.purged = Some((model.entries[last].id(), model.numberings()[last]));
                model.entries.drain(..drop);
                log.purge(model.purged.unwrap().0).unwrap();
            }
            Action::Install(ahead) => {
                let last =
                    EntryId::new(term, model.last().map_or(0, |last| last.raft_index) + u64::from(*ahead));
                let mut numbering = model.end();
                numbering.last_index += 1000;
                model.purged = Some((last, numbering));
                model.entries.clear();
                log.install(last, numbering).unwrap();
                log.purge(last).unwrap();
            }
            Action::Vote => {
                let vote = Vote { term, node: RaftId::new(raft_index.into(), 3), committed: false };
                model.vote = Some(vote);
                log.save_vote(vote, group.acknowledge()).unwrap();
            }
            Action::Committed => {
                model.committed = model.last();
                log.save_committed(model.committed).unwrap();
            }
            Action::Term | Action::Crash(_) | Action::CrashWithin(..) | Action::Restart => {
                unreachable!("not a write")
            }
        }
        group.versions.push(model);
    }

    /// Checks the content of each group after a crash. The content must be the last acknowledged version or a later one. The test continues
    /// with this version.
    fn check_crash(&mut self) {
        for (raft_index, group) in &mut self.groups {
            let found = Model::of(&*self.log.as_ref().unwrap().group(*raft_index));
            let acknowledged = *group.acknowledged.lock().unwrap();
            let version = group.versions[acknowledged..].iter().rposition(|version| *version == found);
            let Some(version) = version else {
                panic!(
                    "group {raft_index} is {found:#?}, which is not one of {:#?}",
                    &group.versions[acknowledged..]
                );
            };
            group.versions.truncate(acknowledged + version + 1);
            *group.acknowledged.lock().unwrap() = acknowledged + version;
        }
    }

    /// Reading every segment completely must give the same result as using the footers.
    fn check_whole(&self) {
        let everything = Options { check: Check::Everything, ..options() };
        let log = Log::open(Arc::new(self.disk.mount()), Path::new(DIR), &everything).unwrap();
        for (raft_index, group) in &self.groups {
            assert_eq!(Model::of(&*log.group(*raft_index)), group.now());
        }
    }

    /// An inspection must report the same state as the open log. It must also find that all footers match the frames.
    fn check_inspected(&self) {
        let report = verify(&self.disk, Path::new(DIR)).unwrap();
        assert_eq!(report.verdict, Verdict::Good);
        for found in report.groups {
            let state = self.log.as_ref().unwrap().group(found.group).state();
            // The log writes a new commit index to the disk only together with the next frame. So the inspection may find an older commit
            // index.
            assert_eq!(found.state, LogState { committed: found.state.committed, ..state });
        }
    }

    /// Compares the log with the model.
    fn check(&self) {
        self.check_inspected();
        for (raft_index, group) in &self.groups {
            let log = self.log.as_ref().unwrap().group(*raft_index);
            let model = group.now();
            assert_eq!(Model::of(&*log), model);
            let state = log.state();
            assert_eq!(state.last, model.last());
            assert_eq!(
                (state.first_index, state.last_index),
                (model.base().last_index + 1, model.end().last_index)
            );
            for (at, numbering) in model.numberings().into_iter().enumerate() {
                assert_eq!(log.numbering_at(model.entries[at].header.raft_index), Some(numbering));
            }
            for entry in model.entries.iter().filter(|entry| entry.header.first_index > 0) {
                let last = entry.header.first_index + u64::from(entry.header.record_count) - 1;
                assert_eq!(log.find(last), Some(entry.header.raft_index));
            }
        }
    }
}

/// Creates a blank entry, a barrier, or a batch of any kind. A batch may have a wrong position. Such a batch is invalid, and its records
/// get no log index.
pub fn next_entry(model: &Model, term: u64, kind: u8) -> Entry {
    let raft_index = model.last().map_or(model.first(), |last| last.raft_index + 1);
    let (end, bytes) = (model.end(), usize::from(kind) * 4);
    match kind % 8 {
        0 => blank(term, raft_index),
        1 | 2 => barrier(term, raft_index),
        3 if kind < 128 => commands(term, raft_index, end.position + 2, 1, bytes),
        3 => sessions(term, raft_index, end.position + 2, bytes),
        4 => sessions(term, raft_index, end.position + 1, bytes),
        5 => outcomes(term, raft_index, end.position + 1, u32::from(kind % 5) + 1, bytes),
        _ => commands(term, raft_index, end.position + 1, u32::from(kind % 5) + 1, bytes),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn log_is_always_a_prefix_with_all_acknowledged_entries(actions in actions()) {
        let mut test = Test::new(open);
        for (group, act) in &actions {
            test.act(u32::from(*group), act);
        }
        test.act(0, &Action::Restart);
    }
}

#[test]
#[ignore = "slow"]
fn log_with_reused_segments_is_always_a_prefix_with_all_acknowledged_entries() {
    let crashes = std::cell::Cell::new(0);
    let mut runner =
        TestRunner::new(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() });
    let result = runner.run(&actions(), |actions| {
        let mut test = Test::new(|disk| try_open_reusing(disk, 8 << 10).unwrap());
        // Begin in a reused segment. Random actions alone rarely purge a segment and fill another one without a restart.
        for _ in 0..12 {
            test.write(0, &Action::Append(vec![70]));
            test.write(0, &Action::Purge(1));
        }
        for (group, act) in &actions {
            let is_crash = matches!(act, Action::Crash(_) | Action::CrashWithin(..));
            crashes.set(crashes.get() + u32::from(is_crash && is_reused(&*last_segment(&test.disk))));
            test.act(u32::from(*group), act);
        }
        test.act(0, &Action::Restart);
        Ok(())
    });
    result.unwrap();
    assert!(crashes.get() >= runner.config().cases / 4, "only {crashes:?} crashes hit a reused segment");
}
