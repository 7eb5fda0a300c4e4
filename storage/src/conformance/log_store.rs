//! Tests for [`LogStore`].

use std::io;
use std::sync::{Arc, mpsc};

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, FenceState, Token, count};
use lovebird_core::format::identity::RaftId;
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::{Completion, LogStore, Vote};

use super::Open;

type Test = fn(Open<dyn LogStore>);

pub(super) const TESTS: &[Test] = &[
    new_log_is_empty,
    entries_are_readable_at_once_and_durable_when_completed,
    log_begins_anywhere_and_has_no_gaps,
    completions_come_in_order_and_once,
    leader_assigns_log_indexes_and_follower_checks_them,
    truncation_drops_the_end_and_rolls_back,
    purge_drops_the_beginning_and_keeps_counting,
    log_continues_after_a_purge_beyond_its_end,
    votes_and_commit_points_are_kept,
    reads_stop_at_their_bound,
    session_entries_advance_the_fence_but_get_no_log_index,
    numbering_is_correct_at_every_entry,
    closed_log_refuses_calls_and_can_be_reopened,
];

const TOKEN: Token = Token { node: 1, incarnation: 2, counter: 3 };

fn entry(kind: EntryKind, term: u64, raft_index: u64) -> Entry {
    let mut entry = Entry::new(kind, Bytes::new());
    entry.header.term = term;
    entry.header.raft_index = raft_index;
    if kind == EntryKind::Barrier {
        entry.header.fence.token = TOKEN;
    }
    entry
}

fn commands(term: u64, raft_index: u64, position: u64, records: u32) -> Entry {
    let mut body = BytesMut::new();
    for _ in 0..records {
        push_record(&mut body, Number::NONE, &raft_index.to_le_bytes());
    }
    batch(EntryKind::Commands, body, (term, raft_index, position), records)
}

/// An entry of the primary-backup model. Each of its commands belongs to a different session.
fn outcomes(term: u64, raft_index: u64, position: u64, records: u32) -> Entry {
    let mut body = BytesMut::new();
    for record in 0..records {
        let sequence = raft_index * 10 + u64::from(record) + 1;
        push_record(
            &mut body,
            Number { session: 3, sequence, window: record as u16 },
            &raft_index.to_le_bytes(),
        );
    }
    batch(EntryKind::Outcomes, body, (term, raft_index, position), records)
}

/// An entry that opens sessions. Such an entry has no records, so it gets no log index.
fn sessions(term: u64, raft_index: u64, position: u64) -> Entry {
    let mut body = BytesMut::new();
    push_record(&mut body, Number::NONE, b"two openings, whatever");
    push_record(&mut body, Number::NONE, b"they look like");
    batch(EntryKind::Sessions, body, (term, raft_index, position), 0)
}

fn batch(kind: EntryKind, body: BytesMut, location: (u64, u64, u64), records: u32) -> Entry {
    let mut entry = Entry::new(kind, body.freeze());
    let (term, raft_index, position) = location;
    (entry.header.term, entry.header.raft_index, entry.header.record_count) = (term, raft_index, records);
    entry.header.fence = Fence { token: TOKEN, position };
    entry.header.time = raft_index * 10;
    entry
}

fn blanks(term: u64, raft_indexes: std::ops::Range<u64>) -> Vec<Entry> {
    raft_indexes.map(|raft_index| entry(EntryKind::Blank, term, raft_index)).collect()
}

/// Returns a completion and a receiver for its result.
fn completion() -> (Completion, mpsc::Receiver<io::Result<()>>) {
    let (ended, end) = mpsc::channel();
    let done = move |result| {
        // The test may have dropped the receiver.
        let _ = ended.send(result);
    };
    (Box::new(done), end)
}

fn append(log: &dyn LogStore, entries: Vec<Entry>) {
    let (done, end) = completion();
    log.append(entries, done).expect("append");
    end.recv().expect("the completion was dropped").expect("append");
}

fn refused(log: &dyn LogStore, entries: Vec<Entry>, why: &str) {
    let state = log.state();
    let (done, _end) = completion();
    assert!(log.append(entries, done).is_err(), "{why} was appended");
    assert_eq!(log.state(), state, "{why} was refused, but changed the log");
}

fn read(log: &dyn LogStore) -> Vec<Entry> {
    log.read(0..u64::MAX, usize::MAX).expect("read")
}

fn raft_indexes(log: &dyn LogStore) -> Vec<u64> {
    read(log).iter().map(|entry| entry.header.raft_index).collect()
}

/// Closes the log and opens it again. Fails if the state or the entries of the log have changed.
fn reopen(open: &mut Open<dyn LogStore>, log: Arc<dyn LogStore>) -> Arc<dyn LogStore> {
    let (state, entries) = (log.state(), read(&*log));
    drop(log);
    let log = open();
    assert_eq!(log.state(), state, "the log says something else after it was opened again");
    assert_eq!(read(&*log), entries, "the log holds something else after it was opened again");
    log
}

fn new_log_is_empty(mut open: Open<dyn LogStore>) {
    let log = open();
    let state = log.state();
    assert_eq!((state.purged, state.last, state.vote, state.committed), (None, None, None, None));
    assert_eq!((state.first_index, state.last_index), (1, 0));
    assert_eq!(read(&*log), []);
    assert_eq!(log.read_cached(0..9, 9), Some(vec![]));
    assert_eq!((log.numbering_at(0), log.find(1), log.failure()), (None, None, None));
}

fn entries_are_readable_at_once_and_durable_when_completed(mut open: Open<dyn LogStore>) {
    let log = open();
    let (done, end) = completion();
    log.append(blanks(1, 0..3), done).expect("append");
    assert_eq!(raft_indexes(&*log), [0, 1, 2]);
    assert_eq!(log.state().last, Some(EntryId::new(1, 2)));
    end.recv().expect("the completion was dropped").expect("append");
    let log = reopen(&mut open, log);
    append(&*log, blanks(2, 3..4));
    reopen(&mut open, log);
}

fn log_begins_anywhere_and_has_no_gaps(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, blanks(1, 7..9));
    refused(&*log, blanks(1, 10..11), "an entry behind a gap");
    refused(&*log, blanks(1, 8..9), "an entry that is already there");
    append(&*log, blanks(1, 9..10));
    assert_eq!(raft_indexes(&*log), [7, 8, 9]);
    reopen(&mut open, log);
}

fn completions_come_in_order_and_once(mut open: Open<dyn LogStore>) {
    let log = open();
    let (ended, ends) = mpsc::channel();
    for raft_index in 0..100 {
        let ended = ended.clone();
        let done = Box::new(move |result: io::Result<()>| {
            let _ = ended.send((raft_index, result.is_ok()));
        });
        log.append(blanks(1, raft_index..raft_index + 1), done).expect("append");
    }
    drop(ended);
    let ends: Vec<(u64, bool)> = ends.iter().collect();
    assert_eq!(ends, (0..100).map(|raft_index| (raft_index, true)).collect::<Vec<_>>());
}

fn leader_assigns_log_indexes_and_follower_checks_them(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, vec![entry(EntryKind::Barrier, 1, 0), commands(1, 1, 1, 3), commands(1, 2, 3, 5)]);
    let mut stamped = commands(1, 3, 2, 2);
    stamped.header.first_index = 4;
    append(&*log, vec![stamped]);
    let first: Vec<u64> = read(&*log).iter().map(|entry| entry.header.first_index).collect();
    assert_eq!(first, [0, 1, 0, 4], "the third is out of order and does not count");
    let mut wrong = commands(1, 4, 3, 1);
    wrong.header.first_index = 5;
    refused(&*log, vec![wrong], "an entry with another log index than counting gives");
    let mut wrong = commands(1, 4, 9, 1);
    wrong.header.first_index = 6;
    refused(&*log, vec![wrong], "an entry that does not count but has a log index");
    assert_eq!((log.state().first_index, log.state().last_index), (1, 5));
    let found: Vec<_> = (0..7).map(|index| log.find(index)).collect();
    assert_eq!(found, [None, Some(1), Some(1), Some(1), Some(3), Some(3), None]);
    assert_eq!(log.numbering_at(2).expect("held").last_index, 3);
    reopen(&mut open, log);
}

fn truncation_drops_the_end_and_rolls_back(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, vec![entry(EntryKind::Barrier, 1, 0), commands(1, 1, 1, 1), commands(1, 2, 2, 1)]);
    log.truncate_after(Some(EntryId::new(1, 2))).expect("truncate nothing");
    assert_eq!(raft_indexes(&*log), [0, 1, 2]);
    log.truncate_after(Some(EntryId::new(1, 1))).expect("truncate");
    assert_eq!((log.state().last, log.state().last_index), (Some(EntryId::new(1, 1)), 1));
    append(&*log, vec![commands(1, 2, 2, 4)]);
    assert_eq!(log.state().last_index, 5);
    let log = reopen(&mut open, log);
    log.truncate_after(None).expect("truncate all");
    assert_eq!((log.state().last, log.state().last_index), (None, 0));
    append(&*log, blanks(2, 0..1));
    reopen(&mut open, log);
}

fn purge_drops_the_beginning_and_keeps_counting(mut open: Open<dyn LogStore>) {
    let log = open();
    let entries = vec![entry(EntryKind::Barrier, 1, 0), commands(1, 1, 1, 3), commands(1, 2, 2, 1)];
    append(&*log, entries);
    log.purge(EntryId::new(1, 1)).expect("purge");
    let state = log.state();
    assert_eq!((state.purged, state.last), (Some(EntryId::new(1, 1)), Some(EntryId::new(1, 2))));
    assert_eq!((state.first_index, state.last_index), (4, 4));
    assert_eq!(log.numbering_at(1).expect("the purge point").last_index, 3);
    assert_eq!((log.find(3), log.find(4), log.numbering_at(0)), (None, Some(2), None));
    log.purge(EntryId::new(1, 0)).expect("purge again what is gone");
    log.purge(EntryId::new(1, 2)).expect("purge all");
    assert_eq!(log.state().last, Some(EntryId::new(1, 2)));
    assert_eq!((log.state().first_index, log.state().last_index), (5, 4));
    append(&*log, vec![commands(1, 3, 3, 1)]);
    assert_eq!(log.find(5), Some(3));
    reopen(&mut open, log);
}

fn log_continues_after_a_purge_beyond_its_end(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, blanks(1, 0..3));
    log.purge(EntryId::new(2, 10)).expect("purge");
    assert_eq!(log.state().last, Some(EntryId::new(2, 10)));
    append(&*log, blanks(2, 11..12));
    refused(&*log, vec![commands(2, 12, 1, 1)], "a batch of records, though the numbering is unknown,");
    let log = reopen(&mut open, log);
    let numbering = FenceState { token: TOKEN, term: 2, position: 6, last_index: 40, time: 9 };
    log.install(EntryId::new(2, 20), numbering).expect("install");
    log.purge(EntryId::new(2, 20)).expect("purge");
    assert_eq!(log.numbering_at(20), Some(numbering));
    append(&*log, vec![commands(2, 21, 7, 2)]);
    assert_eq!((log.state().first_index, log.state().last_index), (41, 42));
    reopen(&mut open, log);
}

fn votes_and_commit_points_are_kept(mut open: Open<dyn LogStore>) {
    let log = open();
    for term in 1..4 {
        let vote = Vote { term, node: RaftId::new(term, 99), committed: term == 3 };
        let (done, end) = completion();
        log.save_vote(vote, done).expect("vote");
        assert_eq!(log.state().vote, Some(vote));
        end.recv().expect("the completion was dropped").expect("vote");
    }
    log.save_committed(Some(EntryId::new(1, 5))).expect("commit point");
    assert_eq!(log.state().committed, Some(EntryId::new(1, 5)));
    // A log makes its writes durable in order. The commit index was saved before this append. So when the append is durable, the commit
    // index is durable, too.
    append(&*log, blanks(3, 0..1));
    reopen(&mut open, log);
}

fn reads_stop_at_their_bound(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, blanks(1, 0..10));
    let size = read(&*log)[0].encoded_bytes();
    let count = |bytes_max| log.read(2..8, bytes_max).expect("read").len();
    assert_eq!([count(0), count(size), count(size + 1), count(3 * size), count(usize::MAX)], [1, 1, 2, 3, 6]);
    assert_eq!(log.read(20..30, 9).expect("read"), []);
    if let Some(cached) = log.read_cached(2..8, size + 1) {
        assert_eq!(cached.len(), 2);
    }
}

fn session_entries_advance_the_fence_but_get_no_log_index(mut open: Open<dyn LogStore>) {
    let log = open();
    append(&*log, vec![entry(EntryKind::Barrier, 1, 0), commands(1, 1, 1, 3), sessions(1, 2, 2)]);
    append(&*log, vec![sessions(1, 3, 3), outcomes(1, 4, 4, 2), sessions(1, 5, 7), commands(1, 6, 5, 1)]);
    append(&*log, vec![sessions(1, 7, 6)]);
    let mut wrong = sessions(1, 8, 7);
    wrong.header.first_index = 7;
    refused(&*log, vec![wrong], "an entry of openings that has a log index");
    let log = reopen(&mut open, log);
    let first: Vec<u64> = read(&*log).iter().map(|entry| entry.header.first_index).collect();
    assert_eq!(first, [0, 1, 0, 0, 4, 0, 6, 0]);
    let found = |log: &dyn LogStore| -> Vec<_> { (0..8).map(|index| log.find(index)).collect() };
    assert_eq!(found(&*log), [None, Some(1), Some(1), Some(1), Some(4), Some(4), Some(6), None]);
    let numbering =
        |position, last_index, time| Some(FenceState { token: TOKEN, term: 1, position, last_index, time });
    assert_eq!(log.numbering_at(3), numbering(3, 3, 30), "openings move position and log time, and no more");
    assert_eq!(log.numbering_at(5), numbering(4, 5, 40), "openings out of their leader's order do nothing");
    assert_eq!(log.numbering_at(7), numbering(6, 6, 70));

    log.truncate_after(Some(EntryId::new(1, 3))).expect("truncate behind openings");
    assert_eq!((log.state().last_index, log.find(4), log.numbering_at(4)), (3, None, None));
    let log = reopen(&mut open, log);
    assert_eq!(log.numbering_at(3), numbering(3, 3, 30));
    append(&*log, vec![outcomes(1, 4, 4, 1), sessions(1, 5, 5)]);
    log.truncate_after(Some(EntryId::new(1, 4))).expect("truncate openings");
    append(&*log, vec![commands(1, 5, 5, 2)]);
    assert_eq!(found(&*log), [None, Some(1), Some(1), Some(1), Some(4), Some(5), Some(5), None]);

    log.purge(EntryId::new(1, 3)).expect("purge up to openings");
    let log = reopen(&mut open, log);
    assert_eq!((log.state().first_index, log.state().last_index), (4, 6));
    assert_eq!(log.numbering_at(3), numbering(3, 3, 30), "the purge point");
    assert_eq!(found(&*log), [None, None, None, None, Some(4), Some(5), Some(5), None]);
    log.purge(EntryId::new(1, 5)).expect("purge all");
    append(&*log, vec![sessions(1, 6, 6), outcomes(1, 7, 7, 1)]);
    assert_eq!((log.numbering_at(6), log.find(7)), (numbering(6, 6, 60), Some(7)));
    reopen(&mut open, log);
}

/// Tests that a store returns the right log indexes for entries of every kind. A store may encode these log indexes compactly. The log has
/// hundreds of entries, so that the test reaches every part of such an encoding.
fn numbering_is_correct_at_every_entry(mut open: Open<dyn LogStore>) {
    let log = open();
    let mut entries = vec![entry(EntryKind::Barrier, 1, 0)];
    let mut position = 0;
    for raft_index in 1..400 {
        let next = position + 1;
        let one = match raft_index % 9 {
            0 | 5 => commands(1, raft_index, next, (raft_index % 3) as u32 + 1),
            1 | 2 | 7 => sessions(1, raft_index, next),
            3 | 6 => outcomes(1, raft_index, next, (raft_index % 4) as u32 + 1),
            4 => sessions(1, raft_index, next + 1),
            _ => entry(EntryKind::Blank, 1, raft_index),
        };
        // An entry is valid only if its position directly follows the position of the last valid entry.
        position = position.max(if one.header.fence.position == next { next } else { 0 });
        entries.push(one);
    }
    entries.chunks(7).for_each(|part| append(&*log, part.to_vec()));
    check_numbering(&*log, 399);
    let log = reopen(&mut open, log);
    check_numbering(&*log, 399);
    // Entries 200, 370 and 371 open sessions. The first truncation keeps entry 371 as the last entry. The second truncation also removes
    // entries 370 and 371. At the end, the log is purged up to entry 200.
    log.truncate_after(Some(EntryId::new(1, 371))).expect("truncate");
    check_numbering(&*log, 371);
    log.truncate_after(Some(EntryId::new(1, 369))).expect("truncate");
    let log = reopen(&mut open, log);
    check_numbering(&*log, 369);
    let numbering = log.numbering_at(200);
    log.purge(EntryId::new(1, 200)).expect("purge");
    let log = reopen(&mut open, log);
    assert_eq!(log.numbering_at(200), numbering);
    check_numbering(&*log, 369);
}

fn closed_log_refuses_calls_and_can_be_reopened(mut open: Open<dyn LogStore>) {
    let closed = open();
    let (done, end) = completion();
    closed.append(vec![entry(EntryKind::Barrier, 1, 0), commands(1, 1, 1, 3)], done).expect("append");
    closed.save_committed(Some(EntryId::new(1, 1))).expect("commit point");
    let state = closed.state();
    closed.close();
    end.try_recv().expect("closing waits for what is queued").expect("append");
    closed.close();

    let vote = Vote { term: 9, node: RaftId::new(1, 1), committed: false };
    let next = open();
    assert_eq!(next.state(), state, "something was lost when the log was closed");
    let (done, end) = completion();
    next.save_vote(vote, done).expect("vote");
    end.recv().expect("the completion was dropped").expect("vote");
    append(&*next, vec![commands(1, 2, 2, 1)]);

    refused(&*closed, vec![commands(1, 2, 2, 5)], "an entry for a closed log");
    let (done, end) = completion();
    closed.save_vote(vote, done).expect_err("a closed log saves a vote");
    end.try_recv().expect("the completion was not called").expect_err("a closed log saves a vote");
    closed.save_committed(None).expect_err("a closed log saves a commit index");
    closed.truncate_after(None).expect_err("a closed log is truncated");
    closed.purge(EntryId::new(1, 1)).expect_err("a closed log is purged");
    let error = closed.read(0..9, usize::MAX).expect_err("a closed log is read");
    assert_eq!(error.to_string(), "the log is closed");
    assert_eq!(closed.read_cached(0..9, usize::MAX), None);
    drop(closed);
    let next = reopen(&mut open, next);
    assert_eq!((next.state().vote, raft_indexes(&*next)), (Some(vote), vec![0, 1, 2]));
}

/// Reads all entries up to `last`. Checks that the log returns the right numbering after each entry. Also checks that the log finds the
/// right entry for each log index.
fn check_numbering(log: &dyn LogStore, last: u64) {
    let purged = log.state().purged.map(|id| log.numbering_at(id.raft_index).expect("the purge point"));
    let mut numbering = purged.unwrap_or_default();
    let entries = read(log);
    assert_eq!(entries.last().map(|entry| entry.header.raft_index), Some(last));
    for entry in entries {
        let (raft_index, before) = (entry.header.raft_index, numbering.last_index);
        numbering = count(numbering, &entry.header).0;
        assert_eq!(log.numbering_at(raft_index), Some(numbering), "behind {entry}");
        for log_index in before + 1..=numbering.last_index {
            assert_eq!(log.find(log_index), Some(raft_index), "log index {log_index}");
        }
    }
    assert_eq!((log.state().last_index, log.find(numbering.last_index + 1)), (numbering.last_index, None));
}
