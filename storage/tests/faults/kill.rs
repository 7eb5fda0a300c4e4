//! Kills a process while it writes to a log. Afterwards, the log must contain all entries that the process has reported as durable.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::identity::RaftId;
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::{LogStore, Vote};
use lovebird_storage::{Log, LogOptions, RealDisk};

/// Environment variable with the log's directory. It is set for the child process.
const DIRECTORY: &str = "LOVEBIRD_TEST_KILL_DIRECTORY";
const ROUNDS: usize = 8;

fn open(dir: &Path) -> Log {
    let options = LogOptions { segment_bytes: 256 << 10, cache_bytes: 10_000, ..LogOptions::default() };
    Log::open(Arc::new(RealDisk), dir, &options).unwrap()
}

fn entry(raft_index: u64) -> Entry {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, &vec![raft_index as u8; (raft_index % 700) as usize]);
    let mut entry = Entry::new(EntryKind::Barrier, Bytes::new());
    if raft_index > 0 {
        entry = Entry::new(EntryKind::Commands, batch.freeze());
        entry.header.record_count = 1;
        entry.header.fence.position = raft_index;
    }
    (entry.header.term, entry.header.raft_index) = (1, raft_index);
    entry.header.fence.token.counter = 1;
    entry
}

/// The child process. Writes to the log until it is killed. Prints a line for each entry and each vote when it is durable.
fn write_until_killed(dir: &Path) {
    let log = open(dir).group(0);
    let next = log.state().last.map_or(0, |last| last.raft_index + 1);
    let acknowledge = |what: String| {
        Box::new(move |result: std::io::Result<()>| {
            result.unwrap();
            // Write each line with one call, so that the reader never gets a part of a line. Ignore errors, because the reader may have
            // ended already.
            let _ = std::io::stdout().lock().write_all(format!("\ndurable {what}\n").as_bytes());
        })
    };
    for raft_index in next..u64::MAX {
        log.append(vec![entry(raft_index)], acknowledge(format!("entry {raft_index}"))).unwrap();
        if raft_index % 50 == 0 {
            let vote = Vote { term: raft_index, node: RaftId::new(1, 2), committed: true };
            log.save_vote(vote, acknowledge(format!("vote {raft_index}"))).unwrap();
        }
        if raft_index % 300 == 0 && raft_index > 0 {
            log.purge(EntryId::new(1, raft_index - 200)).unwrap();
        }
    }
}

#[test]
fn killed_writer_has_kept_all_it_acknowledged() {
    if let Some(dir) = std::env::var_os(DIRECTORY) {
        return write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    for round in 0..ROUNDS {
        let (entries, vote) = run_and_kill(&path, 400 + 137 * round);
        let log = open(&path).group(0);
        let state = log.state();
        let last = state.last.unwrap().raft_index;
        assert!(last >= entries, "entry {entries} was acknowledged, the log ends with {last}");
        assert!(state.vote.unwrap().term >= vote, "a vote in {vote} was acknowledged, not {:?}", state.vote);
        check(&*log, last);
    }
}

/// Starts the child process and kills it after it has printed `acknowledged` lines. Returns the last entry and the last vote that the
/// process has acknowledged.
fn run_and_kill(dir: &Path, acknowledged: usize) -> (u64, u64) {
    let mut writer = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "faults::kill::killed_writer_has_kept_all_it_acknowledged", "--nocapture"])
        .env(DIRECTORY, dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(writer.stdout.take().unwrap()).lines();
    let (mut entries, mut votes, mut seen) = (0, 0, 0);
    for line in lines {
        let line = line.unwrap();
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["durable", "entry", raft_index] => entries = raft_index.parse().unwrap_or(entries),
            ["durable", "vote", raft_index] => votes = raft_index.parse().unwrap_or(votes),
            _ => continue,
        }
        seen += 1;
        if seen == acknowledged {
            // This sends SIGKILL. Then the loop reads the remaining output of the killed process.
            writer.kill().unwrap();
        }
    }
    writer.wait().unwrap();
    assert!(seen >= acknowledged, "the writer ended by itself after {seen} acknowledgements");
    (entries, votes)
}

/// Checks that the log contains the written entries without gaps.
fn check(log: &dyn LogStore, last: u64) {
    let first = log.state().purged.map_or(0, |purged| purged.raft_index + 1);
    let entries = log.read(0..u64::MAX, usize::MAX).unwrap();
    assert_eq!(entries.len() as u64, last + 1 - first);
    for (found, raft_index) in entries.iter().zip(first..) {
        let mut expected = entry(raft_index);
        expected.header.first_index = raft_index;
        assert_eq!(*found, expected);
    }
}
