//! Inspects a directory while a node has locked it and writes as fast as possible. An inspection must never report damage.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lovebird_core::format::entry::EntryId;
use lovebird_storage::log::inspect::{Segments, Verdict, verify};
use lovebird_storage::log::{Drive, Log, Options, Prepare};
use lovebird_storage::snapshot::inspect::{Depth, State, inspect_directory};
use lovebird_storage::{DataDirectory, Disk, ReadOnlyDisk, RealDisk};

use super::support::*;

/// Appends, purges and takes snapshots until `ended` is set. Counts the written entries.
fn write(dir: &Path, ended: &AtomicBool, written: &AtomicU64) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut directory = DataDirectory::open(disk.clone(), dir, &expected(), 1).unwrap();
    let options =
        Options { drive: Drive::Thread, prepare: Prepare::Reuse, segment_bytes: 64 << 10, ..options() };
    let log = Log::open(disk.clone(), &dir.join("log"), &options).unwrap().group(0);
    directory.count_start().unwrap();
    log.append(vec![barrier()], durable()).unwrap();
    let mut raft_index = 0;
    while !ended.load(Ordering::Relaxed) {
        raft_index += 1;
        let (sender, receiver) = std::sync::mpsc::channel();
        let acknowledged = Box::new(move |result: std::io::Result<()>| {
            result.unwrap();
            // Ignore an error. The test waits only for some entries, so the receiver may already be dropped.
            let _ = sender.send(());
        });
        log.append(vec![command(raft_index)], acknowledged).unwrap();
        written.store(raft_index, Ordering::Relaxed);
        if raft_index % 3 == 0 {
            receiver.recv().unwrap();
        }
        if raft_index % 700 == 0 {
            take_snapshot(&disk, dir, &*log, raft_index - 600);
            log.purge(EntryId::new(1, raft_index - 600)).unwrap();
        }
    }
}

#[test]
#[ignore = "slow"]
fn inspection_during_writes_never_reports_damage() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, ended) = (temp.path(), AtomicBool::new(false));
    let (mut looks, mut torn, written) = (0, 0, AtomicU64::new(0));
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(dir, &ended, &written));
        let begun = Instant::now();
        // Catch panics, so that the writer ends even if the test fails.
        let looked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            while !dir.join("snapshots/group-0").exists() {
                assert!(begun.elapsed() < Duration::from_secs(60), "the writer makes no progress");
                std::thread::sleep(Duration::from_millis(5));
            }
            // Run for some seconds. On a slow disk, run longer, so that the node takes several snapshots and purges its log several times.
            let begun = Instant::now();
            let few = || written.load(Ordering::Relaxed) < 3000 && begun.elapsed() < Duration::from_secs(60);
            while begun.elapsed() < Duration::from_secs(6) || few() || looks <= 20 {
                inspect_with_tool(dir);
                for _ in 0..20 {
                    torn += inspect_in_process(dir);
                    looks += 1;
                }
            }
        }));
        ended.store(true, Ordering::Relaxed);
        writer.join().unwrap();
        looked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
    let written = written.into_inner();
    println!("{looks} looks, {torn} of them torn, while {written} entries were written");
    assert!(written >= 3000 && looks > 20, "{written} entries, {looks} looks");
    let printed = tool(&["verify"], dir);
    assert_eq!(printed.code, 0, "{printed:?}");
    assert!(printed.out.contains(&format!("-{written}, ")), "{}", printed.out);
}

fn inspect_with_tool(dir: &Path) {
    for arguments in
        [&["verify"][..], &["verify", "--json"], &["list"], &["dump", "--operations", "--payload", "none"]]
    {
        let printed = ToolOutput::of(Command::new(TOOL).args(arguments).arg(dir).output().unwrap());
        assert!(
            printed.code <= 1,
            "{arguments:?} while a node writes: exit code {}, {}",
            printed.code,
            printed.errors
        );
    }
}

/// Inspects the directory in this process, because starting a process each time would be slow. Returns 1 if the log ended with an
/// unfinished write, and 0 otherwise.
fn inspect_in_process(dir: &Path) -> u64 {
    let (log, snapshots) = (dir.join("log"), dir.join("snapshots"));
    let verdict = verify(&ReadOnlyDisk, &log).unwrap().verdict;
    assert!(!matches!(verdict, Verdict::Refused(_)), "{verdict}");
    for segment in Segments::list(&ReadOnlyDisk, &log).unwrap() {
        let segment = segment.unwrap();
        assert!(segment.problems.is_empty(), "{:?}", segment.problems);
    }
    for view in inspect_directory(&ReadOnlyDisk, &snapshots, Depth::Everything).unwrap() {
        assert!(!matches!(view.state, State::Refused(_)), "{view:?}");
    }
    u64::from(matches!(verdict, Verdict::Torn { .. }))
}
