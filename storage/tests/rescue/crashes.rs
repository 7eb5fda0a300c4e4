//! Simulates power failures, errors and kills at every call to the disk. Afterwards, one of three results is allowed: the directory is
//! unchanged, the command is finished, or nodes refuse the directory. In the third case, the operator must run the same command again.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::snapshot_store::SnapshotMeta;
use lovebird_core::service::Model;
use lovebird_storage::disk::Fault;
use lovebird_storage::fork::{self, Retire};
use lovebird_storage::rescue::{Import, Join, import, prepare_import, rescue, rescue_and_retire, survey};
use lovebird_storage::{DataDirectory, Disk, ExpectedIdentity, MemoryDisk, Origin};

use super::imports::{assert_imported, exported, import_options};
use super::support::*;

const PATH: &str = "/data";

/// Decides which unsynced data survives: nothing, everything, or a random part.
pub fn keep(seed: u64) -> impl FnMut() -> bool + Send + 'static {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        match seed {
            0 => false,
            1 => true,
            _ => state & 1 == 1,
        }
    }
}

const SEEDS: u64 = 12;

/// Functions that create directories for a rescue. The first directory has only a log. The second one also has a snapshot that is more
/// recent than the log.
fn survivors() -> [fn(&Arc<dyn Disk>); 2] {
    let plain =
        |disk: &Arc<dyn Disk>| create_directory(disk, Path::new(PATH), 2, history(20), Some(id(1, 15)));
    let behind = |disk: &Arc<dyn Disk>| {
        create_directory(disk, Path::new("/whole"), 1, [history(9), vec![barrier(1, 10)]].concat(), None);
        let meta = meta_at(&*log(disk, Path::new("/whole")), 10, &members(&[1, 2, 3], &[]));
        create_directory(disk, Path::new(PATH), 2, history(6), None);
        take_snapshot(disk, Path::new(PATH), &meta);
    };
    [plain, behind]
}

/// The state of a directory after an interrupted rescue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RescueState {
    Old,
    Unfinished,
    Rescued,
}

/// Returns the state of the directory. Fails if the directory has parts of two states.
fn rescue_state(disk: &Arc<dyn Disk>, cluster: ClusterId) -> RescueState {
    let path = Path::new(PATH);
    let said = survey(&**disk, path).unwrap();
    assert!(said.is_usable(), "{:?}", said.problems);
    match identity(disk, path, 2) {
        Ok(identity) if identity.cluster == old() => {
            assert_eq!((said.membership, said.unfinished), (members(&[1, 2, 3], &[]), None));
            assert_eq!(said.vote.unwrap().node, raft_id(1));
            RescueState::Old
        }
        Ok(identity) => {
            assert_eq!(identity.cluster, cluster);
            assert_eq!((said.membership, said.unfinished), (single_member(2), None));
            assert_eq!((said.vote.unwrap().node, said.membership_at), (raft_id(2), said.last));
            RescueState::Rescued
        }
        Err(refused) => {
            assert!(refused.contains("run the rescue again"), "{refused}");
            assert_eq!(said.unfinished, Some(cluster));
            RescueState::Unfinished
        }
    }
}

/// Runs the rescue again with another cluster id. After the rescue has succeeded, simulates a power failure.
fn finish(memory: &MemoryDisk, disk: &Arc<dyn Disk>, before: RescueState, first: ClusterId) {
    let path = Path::new(PATH);
    let other = ClusterId(0xabc);
    let records = survey(&**disk, path).unwrap().last_index;
    let rescued = rescue(Arc::new(memory.mount()), path, other).unwrap();
    memory.crash();
    let cluster = if before == RescueState::Unfinished { first } else { other };
    assert_eq!(rescued.identity.cluster, cluster, "the rescue must continue with the first id");
    assert_eq!(rescue_state(disk, cluster), RescueState::Rescued);
    assert_eq!(last_entry(disk, path).id(), rescued.entry);
    assert_eq!(survey(&**disk, path).unwrap().last_index, records, "the number of records must not change");
}

#[test]
#[ignore = "slow"]
fn rescue_survives_a_loss_of_power_at_any_call() {
    let mut ends = BTreeMap::<RescueState, u64>::new();
    for prepare in survivors() {
        for seed in 0..SEEDS {
            for nth in 1.. {
                let memory = MemoryDisk::new();
                let disk: Arc<dyn Disk> = Arc::new(memory.clone());
                prepare(&disk);
                memory.crash_at(nth, keep(seed), || ());
                let result = rescue(Arc::new(memory.mount()), Path::new(PATH), NEW);
                if result.is_ok() {
                    // The rescue finished before the `nth` call, so nothing was interrupted.
                    memory.crash();
                    assert_eq!(rescue_state(&disk, NEW), RescueState::Rescued);
                    break;
                }
                let end = rescue_state(&disk, NEW);
                *ends.entry(end).or_default() += 1;
                finish(&memory, &disk, end, NEW);
            }
        }
    }
    // Check that the interruptions have produced each state often enough. Otherwise the test would prove nothing.
    for end in [RescueState::Old, RescueState::Unfinished, RescueState::Rescued] {
        assert!(ends.get(&end).is_some_and(|count| *count > 10), "{ends:?}");
    }
}

/// The process ends at the failing call, but the machine continues to run. So the next process sees all writes, but a later power failure
/// may destroy unsynced writes.
#[test]
fn rescue_survives_a_failure_or_a_kill_at_any_call() {
    for prepare in survivors() {
        for nth in 1.. {
            let memory = MemoryDisk::new();
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            prepare(&disk);
            memory.fail(Fault::Any, nth, ErrorKind::Other);
            let result = rescue(Arc::new(memory.mount()), Path::new(PATH), NEW);
            let has_failed = memory.pending_failures() == 0;
            memory.kill();
            let end = rescue_state(&disk, NEW);
            if !has_failed {
                result.unwrap();
                assert_eq!(end, RescueState::Rescued);
                break;
            }
            finish(&memory, &disk, end, NEW);
        }
    }
}

/// The state after an interrupted import: there is no data directory, nodes refuse the directory, or the directory is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ImportState {
    Nothing,
    Unfinished,
    Imported,
}

fn import_state(disk: &Arc<dyn Disk>, meta: &SnapshotMeta, import: &Import) -> ImportState {
    let path = Path::new(PATH);
    let expected = ExpectedIdentity {
        cluster_name: "hawks".to_owned(),
        node: 9,
        origin: Origin::FromDirectory,
        model: Model::StateMachine,
    };
    match DataDirectory::open(disk.clone(), path, &expected, 1).map_err(|error| error.to_string()) {
        Ok(directory) => {
            drop(directory);
            assert_imported(disk, path, meta, import);
            ImportState::Imported
        }
        Err(refused) if refused.contains("its cluster is unknown") => ImportState::Nothing,
        Err(refused) => {
            assert!(refused.contains("run the import again"), "{refused}");
            ImportState::Unfinished
        }
    }
}

#[test]
#[ignore = "slow"]
fn import_survives_a_loss_of_power_at_any_call() {
    let mut ends = BTreeMap::<ImportState, u64>::new();
    for seed in 0..SEEDS {
        for nth in 1.. {
            let memory = MemoryDisk::new();
            let disk: Arc<dyn Disk> = Arc::new(memory.clone());
            let (file, meta) = exported(&disk);
            disk.open(&file).unwrap().sync_data().unwrap();
            disk.sync_dir(Path::new("/")).unwrap();
            memory.crash_at(nth, keep(seed), || ());
            let attempt = |import_: &Import| {
                let machine = Arc::new(memory.mount());
                import(&*machine, &file, machine.clone(), Path::new(PATH), import_)
            };
            if attempt(&import_options()).is_ok() {
                // The import finished before the `nth` call, so nothing was interrupted.
                memory.crash();
                assert_eq!(import_state(&disk, &meta, &import_options()), ImportState::Imported);
                break;
            }
            let end = import_state(&disk, &meta, &import_options());
            *ends.entry(end).or_default() += 1;
            if end == ImportState::Imported {
                continue;
            }
            // The second import uses other ids, because each import needs new random ids.
            let again = Import { cluster: ClusterId(0xabc), incarnation: 0x98, ..import_options() };
            attempt(&again).unwrap();
            memory.crash();
            assert_imported(&disk, Path::new(PATH), &meta, &again);
        }
    }
    // Check that the interruptions have produced each state often enough. Otherwise the test would prove nothing.
    for end in [ImportState::Nothing, ImportState::Unfinished, ImportState::Imported] {
        assert!(ends.get(&end).is_some_and(|count| *count > 5), "{ends:?}");
    }
}

/// A node that waits for its directory may start at any of these moments, and reads only then which cluster must retire.
#[test]
fn a_directory_of_the_new_cluster_names_the_old_one_after_a_kill_at_any_call() {
    let path = Path::new(PATH);
    for way in ["import", "rescue", "join"] {
        for retire in [Retire::Nobody, Retire::Parent, Retire::Cluster(ClusterId(0x77))] {
            for nth in 1.. {
                let memory = MemoryDisk::new();
                let disk: Arc<dyn Disk> = Arc::new(memory.clone());
                let (file, meta) = exported(&disk);
                if way != "import" {
                    survivors()[0](&disk);
                }
                memory.fail(Fault::Any, nth, ErrorKind::Other);
                let machine: Arc<dyn Disk> = Arc::new(memory.mount());
                let result = match way {
                    "import" => prepare_import(&*machine, &[file], machine.clone(), path, &import_options())
                        .and_then(|prepared| prepared.retire(retire)?.finish().map(drop)),
                    "rescue" => rescue_and_retire(machine, path, NEW, retire).map(drop),
                    _ => Join::lock(&*machine, &[path.to_owned()])
                        .and_then(|join| join.rescue_and_retire(machine, NEW, retire).map(drop)),
                };
                let has_failed = memory.pending_failures() == 0;
                memory.kill();
                let is_new = match way {
                    "import" => import_state(&disk, &meta, &import_options()) == ImportState::Imported,
                    _ => identity(&disk, path, 2).is_ok_and(|identity| identity.cluster == NEW),
                };
                if is_new {
                    let expected = match retire {
                        Retire::Parent => vec![old()],
                        Retire::Cluster(named) => vec![named],
                        _ => vec![],
                    };
                    let replaces = fork::read(&*disk, path).map(|record| record.replaces);
                    assert_eq!(replaces, Some(expected), "{way}, {retire:?}, call {nth}");
                }
                if !has_failed {
                    result.unwrap();
                    assert!(is_new && nth > 10, "{way}, call {nth}");
                    break;
                }
            }
        }
    }
}
