//! A replay follows the rules of the live replica, and refuses the logs on which that replica stops.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};

use super::Archive;
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryId, EntryKind};
use crate::format::fence::{Fence, FenceState, Token, count};
use crate::format::identity::ClusterId;
use crate::format::record::{Number, push_record};
use crate::ports::past::{Base, Past};
use crate::ports::snapshot_store::SnapshotFile;
use crate::ports::transport::{HistoryReply, Question};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::state_machine::StateMachine;

/// Each command sets the timer, which is then due at once.
#[derive(Default)]
struct Alarm {
    is_set: bool,
}

impl StateMachine for Alarm {
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = bool;

    fn apply(&mut self, _: &Context, (): ()) {
        self.is_set = true;
    }

    fn query(&self, _: &Context, (): ()) {}

    fn next_wake(&self) -> Option<SystemTime> {
        self.is_set.then_some(SystemTime::UNIX_EPOCH)
    }

    fn wake(&mut self, _: &Context) {
        self.is_set = false;
    }

    fn snapshot(&self, _: u32) -> bool {
        self.is_set
    }

    fn restore(&mut self, _: u32, is_set: bool) {
        self.is_set = is_set;
    }
}

/// A log without snapshots, from one leader.
#[derive(Default)]
struct Log {
    entries: Vec<Entry>,
    numbering: FenceState,
}

impl Log {
    /// A barrier, and then one entry for each kind, number of records in its header, and number of records in its body.
    fn of(entries: &[(EntryKind, u32, u32)]) -> Log {
        let (mut log, token) = (Log::default(), Token { node: 1, incarnation: 1, counter: 1 });
        for (position, (kind, announced, held)) in
            (0..).zip([(EntryKind::Barrier, 0, 0)].iter().chain(entries))
        {
            let mut body = BytesMut::new();
            (0..*held).for_each(|_| push_record(&mut body, Number::NONE, &Bytes::new()));
            let mut entry = Entry::new(*kind, body.freeze());
            let header = &mut entry.header;
            (header.term, header.raft_index, header.fence) = (1, position, Fence { token, position });
            (header.codec, header.record_count) = (Bincode::ID, *announced);
            let (after, first_index) = count(log.numbering, header);
            (log.numbering, header.first_index) = (after, first_index.unwrap_or(0));
            log.entries.push(entry);
        }
        log
    }

    /// Replays the whole log.
    fn replay(self) -> Result<(), String> {
        let question = Question::Digest { after: 0, last: self.last_index() };
        let mut archive =
            Archive::new(Arc::new(self), ClusterId(1), 0, Arc::new(|| Alarm::default().erase()));
        match archive.ask(&question, |_| ()) {
            HistoryReply::Digest(_) => Ok(()),
            HistoryReply::Failed(reason) => Err(reason),
            other => panic!("{other:?}"),
        }
    }
}

impl Past for Log {
    fn bases(&self) -> Vec<Base> {
        vec![Base::default()]
    }

    fn last_index(&self) -> u64 {
        self.numbering.last_index
    }

    fn snapshot(&self, _: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        Err(io::ErrorKind::NotFound.into())
    }

    fn entries(&self, from: u64, _: usize) -> io::Result<Vec<Entry>> {
        Ok(self.entries[from as usize..].to_vec())
    }
}

#[test]
fn a_replay_refuses_a_wake_for_which_no_timer_is_due() {
    let (command, wake) = ((EntryKind::Commands, 1, 1), (EntryKind::Wake, 1, 1));
    assert_eq!(Log::of(&[command, wake, command, wake]).replay(), Ok(()));
    let reason = Log::of(&[command, wake, wake]).replay().unwrap_err();
    assert!(reason.contains("record 3 is a wake, but no timer is due"), "{reason}");
}

#[test]
fn a_replay_refuses_an_entry_with_other_records_than_its_header_says() {
    for held in [0, 1, 3] {
        let log = Log::of(&[(EntryKind::Commands, 2, held), (EntryKind::Commands, 2, 2)]);
        let reason = log.replay().unwrap_err();
        assert!(reason.contains("does not end at log index 2"), "{held} records: {reason}");
    }
}

#[test]
fn a_replay_needs_no_primary_to_apply_its_outcomes() {
    assert_eq!(Log::of(&[(EntryKind::Outcomes, 2, 2)]).replay(), Ok(()));
}
