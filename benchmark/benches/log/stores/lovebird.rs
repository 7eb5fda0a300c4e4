//! Lovebird's log with the default options, as a node opens it.
//!
//! The entries are **durable** when the log calls the completion. Before this call, the log writes the entries and then calls `fdatasync`.

use std::mem;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryKind};
use lovebird_core::format::record::{Number, RECORD_HEADER_BYTES, push_record};
use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::{Log, LogOptions, RealDisk};

use crate::payload::payload;
use crate::store::{Outcome, Store};

/// Number of bytes for each read. With this size, the bytes are still in the processor's cache when the benchmark uses them. If each read
/// returned 4 MiB, every call would get new memory from the operating system and return it later. Getting and returning the memory would
/// take more than half of the time.
const READ_BYTES: usize = 256 << 10;

pub(crate) struct Lovebird {
    group: Arc<dyn LogStore>,
    ready: Vec<Entry>,
}

impl Lovebird {
    pub(crate) fn open(dir: &Path) -> Outcome<Lovebird> {
        let log = Log::open(Arc::new(RealDisk), dir, &LogOptions::default())?;
        let mut store = Lovebird { group: log.group(0), ready: Vec::new() };
        if store.group.state().last.is_none() {
            // A new leader first writes an entry without records. In this log it is entry 0, so the first record is in entry 1.
            store.ready = vec![entry(0)];
            store.append()?;
        }
        Ok(store)
    }
}

impl Store for Lovebird {
    fn prepare(&mut self, numbers: Range<u64>) {
        self.ready = numbers.map(entry).collect();
    }

    fn append(&mut self) -> Outcome<()> {
        let (sender, receiver) = sync_channel(1);
        let done = move |result| {
            // The send fails only if the receiver is gone. In this case the store has failed already, so the error does not matter.
            let _ = sender.send(result);
        };
        self.group.append(mem::take(&mut self.ready), Box::new(done))?;
        Ok(receiver.recv()??)
    }

    fn read(&self, numbers: Range<u64>, visit: &mut dyn FnMut(u64, &[u8])) -> Outcome<()> {
        let mut next = numbers.start;
        while next < numbers.end {
            let entries = self.group.read(next..numbers.end, READ_BYTES)?;
            let Some(last) = entries.last() else { break };
            next = last.header.raft_index + 1;
            for entry in &entries {
                visit(entry.header.raft_index, &entry.body[RECORD_HEADER_BYTES..]);
            }
        }
        Ok(())
    }
}

/// Creates an entry with one record, in the same way as a leader. Only entry 0 has no records, because a new leader first writes an entry
/// without records.
pub(crate) fn entry(number: u64) -> Entry {
    let mut entry = if number == 0 {
        Entry::new(EntryKind::Barrier, Bytes::new())
    } else {
        let mut batch = BytesMut::new();
        push_record(&mut batch, Number::NONE, &payload(number));
        let mut entry = Entry::new(EntryKind::Commands, batch.freeze());
        entry.header.record_count = 1;
        entry
    };
    (entry.header.term, entry.header.raft_index) = (1, number);
    (entry.header.fence.token.counter, entry.header.fence.position) = (1, number);
    entry
}
