//! Each file of a used data directory meets each fault, on one node of three. The rows come from listing the directory,
//! so a new file cannot be forgotten.
//!
//! In each cell, the node never gives a wrong answer, and serves in the end. If it refuses to start or stops, it names
//! the cause and an advice that works. `verify` foresees that, except for an older copy, and finds nothing in the end.
//!
//! `LOVEBIRD_CELLS` is the number of cells for each kind of state, or `all`. `PROPTEST_RNG_SEED` chooses them.

mod services;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use lovebird::settings::Config;
use lovebird::{FailedRecords, OnDisk, Read, Service};
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::log::inspect::{self, Verdict};
use lovebird_storage::snapshot::inspect::{Depth, State, inspect_directory};
use lovebird_storage::{Disk, MemoryDisk, repair};
use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::in_memory::{ALL, Cluster, LONG, operator, quick, until};
use lovebird_tests::services::fragile::assert_skipped;
use services::{Gate, InMemory, InRedb, InSqlite, SKIPPED};

const DATA: &str = "";
const VICTIM: u64 = 3;

/// A node starts without these, whatever has happened to them.
const DISPENSABLE: [&str; 6] = ["lock", "receipts", "marks", "has-ledgers", "-record-", "export-synced"];

/// The manual says to delete these in some cases.
const DELETABLE: [&str; 2] = ["audit", "export-checksums"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Missing,
    Empty,
    CutShort,
    FlippedBit,
    Unreadable,
    OlderCopy,
}

const FAULTS: [Fault; 6] =
    [Fault::Missing, Fault::Empty, Fault::CutShort, Fault::FlippedBit, Fault::Unreadable, Fault::OlderCopy];

trait Rows: Service<Proposal = u64, Reply = (), Query = (), Answer = Vec<(u64, u64)>> {}
impl<S: Service<Proposal = u64, Reply = (), Query = (), Answer = Vec<(u64, u64)>>> Rows for S {}

/// The disks of a cluster whose processes were killed.
struct Used {
    disks: [MemoryDisk; 3],
    /// The victim's disk from before the last snapshot.
    older: MemoryDisk,
    rows: Vec<(u64, u64)>,
}

fn cluster<S: Rows>(make: fn() -> S) -> Cluster<S> {
    let options = Config { keep_records: 2, election: Duration::from_millis(500), ..quick() };
    Cluster::new(3, move |_| make()).with_config(options).with_failed_records(FailedRecords::skip())
}

impl Used {
    async fn of<S: Rows>(make: fn() -> S) -> Used {
        let mut cluster = cluster(make).started().await;
        let client = cluster.client().with_timeout(LONG);
        let add = async |numbers: std::ops::Range<u64>| {
            for number in numbers {
                client.propose(number).await.unwrap();
            }
        };
        let compact = async |cluster: &Cluster<S>, ids: &[u64]| {
            cluster.applied(client.query((), Read::Linearizable).await.unwrap().index).await;
            for id in ids {
                operator(cluster, &[*id]).take_snapshot().await.unwrap();
            }
        };
        // The victim gets a snapshot from its leader, and closes its store once.
        add(1..5).await;
        cluster.shut_down(VICTIM).await;
        add(5..40).await;
        compact(&cluster, &[1, 2]).await;
        until("the logs are purged", || {
            [1, 2].iter().all(|id| cluster.node(*id).status().first > 10).then_some(())
        })
        .await;
        cluster.restart(VICTIM).await;
        add(40..50).await;
        assert_skipped(&client.propose(SKIPPED).await.unwrap_err());
        compact(&cluster, &ALL).await;
        let older = cluster.disk(VICTIM).copy();

        cluster.shut_down(VICTIM).await;
        cluster.restart(VICTIM).await;
        add(50..80).await;
        compact(&cluster, &ALL).await;
        add(80..85).await;
        assert_skipped(&client.propose(SKIPPED).await.unwrap_err());
        add(85..90).await;
        let answered = client.query((), Read::Linearizable).await.unwrap();
        cluster.applied(answered.index).await;
        let has_receipts = || cluster.disk(VICTIM).exists(&Path::new(DATA).join("receipts")).unwrap();
        until("the node has saved its receipts", || has_receipts().then_some(())).await;
        // The victim's copy comes last, so that it has all that the others know of it.
        let disks = ALL.map(|id| cluster.disk(id).copy());
        cluster.kill_all().await;
        Used { disks, older, rows: answered.answer }
    }
}

fn files_in(disk: &MemoryDisk, path: &Path) -> Vec<PathBuf> {
    match disk.list(path) {
        Ok(names) => names.iter().flat_map(|name| files_in(disk, &path.join(name))).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

fn read(disk: &MemoryDisk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path)?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_at(0, &mut bytes).map(|_| bytes)
}

impl Fault {
    /// Returns `false` if this file cannot have the fault.
    fn inflict(self, disk: &MemoryDisk, path: &Path, older: &MemoryDisk, random: &mut Rng) -> bool {
        let mut bytes = read(disk, path).unwrap();
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        match (self, random.choose(&used)) {
            (Fault::Missing, _) => return disk.remove(path).is_ok(),
            (_, None) => return false,
            (Fault::Empty, _) => bytes.clear(),
            (Fault::CutShort, Some(at)) => bytes.truncate(at),
            (Fault::FlippedBit, Some(at)) => bytes[at] ^= 1 << random.below(8),
            (Fault::Unreadable, Some(at)) => {
                disk.make_unreadable(path, at as u64);
                return true;
            }
            (Fault::OlderCopy, _) => match read(older, path) {
                Ok(old) if old != bytes => bytes = old,
                _ => return false,
            },
        }
        let file = disk.open(path).unwrap();
        file.set_len(bytes.len() as u64).and_then(|()| file.write_at(0, &bytes)).unwrap();
        file.sync_data().is_ok()
    }
}

/// The first problem that `lovebird-log verify` reports.
fn verify(disk: &MemoryDisk) -> Option<String> {
    let data = Path::new(DATA);
    let look = || -> Result<Vec<String>, Box<dyn std::error::Error>> {
        lovebird_storage::DataDirectory::read_identity(disk, data)?;
        let log = inspect::verify(disk, &data.join("log"))?;
        let snapshots = inspect_directory(disk, &data.join("snapshots"), Depth::Everything)?;
        let mut found = repair::further_damage(disk, data, Some(&log), &snapshots)?;
        found.extend(matches!(log.verdict, Verdict::Refused(_)).then(|| log.verdict.to_string()));
        found.extend(snapshots.into_iter().filter_map(|view| match view.state {
            State::Refused(text) | State::Newer(text) => Some(text),
            _ => None,
        }));
        Ok(found)
    };
    look().map_or_else(|error| Some(error.to_string()), |found| found.into_iter().next())
}

/// Starts the victim. Returns its last words if it does not come to serve.
async fn start<S: Rows>(cluster: &mut Cluster<S>, rows: &[(u64, u64)]) -> Result<Option<String>, String> {
    if let Err(refusal) = cluster.start_again(VICTIM, IfEmpty::Form).await {
        return Ok(Some(refusal.to_string()));
    }
    let node = cluster.node(VICTIM).clone();
    let client = node.client().with_timeout(Duration::from_millis(500));
    let serves = async {
        loop {
            match client.query((), Read::Stale).await {
                Ok(found) if !rows.starts_with(&found.answer) => {
                    return Err("it gives a wrong answer".to_owned());
                }
                Ok(found) if found.answer == rows && client.query((), Read::Linearizable).await.is_ok() => {
                    return Ok(None);
                }
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let stopped = tokio::select! {
        served = tokio::time::timeout(LONG, serves) => return served.map_err(|_| "it neither serves nor stops")?,
        reason = node.stopped() => reason.to_string(),
    };
    drop((client, node));
    cluster.kill(VICTIM).await;
    Ok(Some(stopped))
}

/// Returns what the node has done, or why that is wrong.
async fn try_cell<S: Rows>(
    make: fn() -> S,
    used: &Used,
    file: &Path,
    fault: Fault,
    seed: u64,
) -> Result<&'static str, String> {
    let mut cluster = cluster(make);
    // If the victim moves its data aside, its new directory gets another incarnation.
    cluster.lose_disk(VICTIM);
    for (id, disk) in ALL.into_iter().zip(&used.disks) {
        cluster.put_disk(id, disk.copy());
    }
    let disk = cluster.disk(VICTIM).clone();
    if !fault.inflict(&disk, file, &used.older, &mut Rng(seed)) {
        return Ok("does not apply");
    }
    let foreseen = verify(&disk);
    cluster.restart(1).await;
    cluster.restart(2).await;
    cluster.leader_among(&[1, 2]).await;
    let outcome = follow_advice(&mut cluster, used, file, fault, foreseen).await;
    cluster.kill_all().await;
    outcome
}

async fn follow_advice<S: Rows>(
    cluster: &mut Cluster<S>,
    used: &Used,
    file: &Path,
    fault: Fault,
    foreseen: Option<String>,
) -> Result<&'static str, String> {
    let disk = cluster.disk(VICTIM).clone();
    let name = file.file_name().unwrap().to_str().unwrap();
    let mut outcome = "serves";
    if let Some(words) = start(cluster, &used.rows).await? {
        let is_any_of = |names: &[&str]| names.iter().any(|known| name.contains(known));
        if is_any_of(&DISPENSABLE) || (fault == Fault::Missing && is_any_of(&DELETABLE)) {
            return Err(format!("it needs this file: {words}"));
        }
        if foreseen.is_none() && fault != Fault::OlderCopy {
            return Err(format!("`verify` finds nothing, but the node says: {words}"));
        }
        // The cause is the file, or the folder at the top that it belongs to. Only the metadata says how old a directory is.
        let part = file.iter().next().unwrap().to_str().unwrap().trim_end_matches('s');
        if !(words.contains(part) || name == "metadata" && words.contains("older copy")) {
            return Err(format!("it does not name the cause: {words}"));
        }
        if words.contains("delete this file") {
            disk.remove(file).unwrap();
        } else if words.contains("lovebird repair") {
            repair::request(&disk, Path::new(DATA)).unwrap();
        } else if !words.contains("the next start replaces it") {
            return Err(format!("it gives no advice: {words}"));
        }
        if let Some(again) = start(cluster, &used.rows).await? {
            return Err(format!("the advice in `{words}` does not help: {again}"));
        }
        outcome = "serves after its advice";
    }

    // Damage that no read has met is left to the repair that `verify` advises.
    if verify(&disk).is_some() {
        cluster.shut_down(VICTIM).await;
        repair::request(&disk, Path::new(DATA)).unwrap();
        if let Some(words) = start(cluster, &used.rows).await? {
            return Err(format!("it does not survive a repair: {words}"));
        }
        outcome = "serves, and needs a repair";
    }
    let deadline = Instant::now() + LONG;
    while let Some(problem) = verify(&disk) {
        if Instant::now() > deadline {
            return Err(format!("`verify` still says: {problem}"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(outcome)
}

async fn try_table<S: Rows>(is_open: &AtomicBool, make: fn() -> S) {
    let used = Used::of(make).await;
    is_open.store(true, Ordering::SeqCst);
    let disk = &used.disks[2];
    assert_eq!(verify(disk), None);
    let files = files_in(disk, Path::new(DATA));
    assert!(
        ["identity", "ledgers", "audit"].iter().all(|name| files.iter().any(|file| file.ends_with(name))),
        "{files:?}"
    );

    let mut random = Rng(setting("PROPTEST_RNG_SEED").unwrap_or(1));
    let mut cells: Vec<_> = files
        .iter()
        .flat_map(|file| FAULTS.map(|fault| (file, fault)))
        .map(|cell| (random.next_u64(), cell))
        .collect();
    cells.sort_by_key(|(seed, _)| *seed);
    cells.truncate(std::env::var("LOVEBIRD_CELLS").map_or(8, |cells| cells.parse().unwrap_or(usize::MAX)));
    let used = &used;
    let results = stream::iter(cells).map(|(seed, (file, fault))| async move {
        let outcome = try_cell(make, used, file, fault, seed).await;
        println!("{}, {fault:?}: {outcome:?}", file.display());
        outcome.err().map(|problem| format!("{}, {fault:?}: {problem}", file.display()))
    });
    let wrong: Vec<String> = results.buffer_unordered(4).filter_map(std::future::ready).collect().await;
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn with_a_state_in_memory() {
    static IS_OPEN: AtomicBool = AtomicBool::new(false);
    try_table(&IS_OPEN, || InMemory(Gate(&IS_OPEN), Vec::new())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn with_sqlite() {
    static IS_OPEN: AtomicBool = AtomicBool::new(false);
    try_table(&IS_OPEN, || OnDisk::new(InSqlite(Gate(&IS_OPEN)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn with_redb() {
    static IS_OPEN: AtomicBool = AtomicBool::new(false);
    try_table(&IS_OPEN, || OnDisk::new(InRedb(Gate(&IS_OPEN)))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_panic_does_not_make_the_next_start_of_redb_read_the_whole_store() {
    static IS_OPEN: AtomicBool = AtomicBool::new(false);
    let used = Used::of(|| OnDisk::new(InRedb(Gate(&IS_OPEN)))).await;
    // Unlike the victim, node 1 has run since before both panics, and has synced its store after the first.
    let disk = &used.disks[0];
    let file = files_in(disk, Path::new(DATA)).into_iter().find(|file| file.ends_with("state.redb")).unwrap();
    let copy = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&copy, read(disk, &file).unwrap()).unwrap();
    let mut builder = lovebird_redb::redb::Database::builder();
    builder.set_repair_callback(|repair| repair.abort()).open(&copy).unwrap();
}
