//! A simple model of one group's log. The real log must have the same content.

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryId, EntryKind};
use lovebird_core::format::fence::{Fence, FenceState, Token, count};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::log_store::{LogState, LogStore, Vote};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Model {
    pub purged: Option<(EntryId, FenceState)>,
    pub entries: Vec<Entry>,
    pub vote: Option<Vote>,
    pub committed: Option<EntryId>,
}

impl Model {
    /// The id of the last entry. If all entries are purged, this is the id of the last purged entry.
    pub fn last(&self) -> Option<EntryId> {
        self.entries.last().map(Entry::id).or(self.purged.map(|(id, _)| id))
    }

    fn base(&self) -> FenceState {
        self.purged.map_or(FenceState::default(), |(_, numbering)| numbering)
    }

    /// Returns the fence state after each entry that is not purged.
    pub fn numberings(&self) -> Vec<FenceState> {
        let mut numbering = self.base();
        let counted = self.entries.iter().map(|entry| {
            numbering = count(numbering, &entry.header).0;
            numbering
        });
        counted.collect()
    }

    /// Returns the fence state after the last entry.
    pub fn end(&self) -> FenceState {
        self.numberings().last().copied().unwrap_or(self.base())
    }

    /// The state that the real log must report.
    pub fn state(&self) -> LogState {
        LogState {
            purged: self.purged.map(|(id, _)| id),
            last: self.last(),
            vote: self.vote,
            committed: self.committed,
            first_index: self.base().last_index + 1,
            last_index: self.end().last_index,
        }
    }

    /// Creates the next entry: a blank entry, a barrier, or a batch. `kind` selects the kind of entry. One kind of batch skips a position,
    /// so it is not valid.
    pub fn next(&self, term: u64, kind: u8, bytes: usize) -> Entry {
        let token = Token { node: 1, incarnation: 7, counter: term };
        let position = self.end().position;
        let (kind, position) = match kind % 8 {
            0 => (EntryKind::Blank, 0),
            1 | 2 => (EntryKind::Barrier, 0),
            3 => (EntryKind::Commands, position + 2),
            6 => (EntryKind::Outcomes, position + 1),
            7 => (EntryKind::Sessions, position + 1),
            _ => (EntryKind::Commands, position + 1),
        };
        let number = self.last().map_or(0, |last| last.raft_index + 1);
        let mut run = BytesMut::new();
        match kind {
            EntryKind::Commands | EntryKind::Sessions => {
                push_record(&mut run, Number::NONE, &vec![number as u8; bytes]);
            }
            EntryKind::Outcomes => {
                let of_session = Number { session: term, sequence: number + 1, window: number.min(1) as u16 };
                push_record(&mut run, of_session, &vec![number as u8; bytes]);
            }
            EntryKind::Blank
            | EntryKind::Membership
            | EntryKind::Barrier
            | EntryKind::Version
            | EntryKind::Wake => {}
        }
        // Session openings do not count as records.
        let records = u32::from(matches!(kind, EntryKind::Commands | EntryKind::Outcomes));
        let mut entry = Entry::new(kind, Bytes::from(run));
        (entry.header.term, entry.header.raft_index, entry.header.record_count) = (term, number, records);
        if kind != EntryKind::Blank {
            entry.header.fence = Fence { token, position };
            entry.header.time = number;
        }
        entry
    }

    /// Appends an entry, and sets the log index of its first record. If the entry gets no log index, this value is 0.
    pub fn append(&mut self, mut entry: Entry) {
        entry.header.first_index = count(self.end(), &entry.header).1.unwrap_or(0);
        self.entries.push(entry);
    }

    /// Whether the real log has the same content as this model. Ignores entries that the log cannot read.
    pub fn is(&self, log: &dyn LogStore) -> bool {
        log.state() == self.state() && self.numbered_as(log) && self.held_by(log)
    }

    fn numbered_as(&self, log: &dyn LogStore) -> bool {
        let numbers = self.entries.iter().map(|entry| entry.header.raft_index);
        let mut numbered = numbers.zip(self.numberings());
        numbered.all(|(number, numbering)| log.numbering_at(number) == Some(numbering))
    }

    fn held_by(&self, log: &dyn LogStore) -> bool {
        let one_by_one = self.entries.iter().all(|entry| {
            let number = entry.header.raft_index;
            log.read(number..number + 1, 1).map_or(true, |found| found[..] == [entry.clone()])
        });
        one_by_one && log.read(0..u64::MAX, usize::MAX).map_or(true, |found| found == self.entries)
    }

    /// Whether the real log can read all its entries.
    pub fn is_readable(&self, log: &dyn LogStore) -> bool {
        log.read(0..u64::MAX, usize::MAX).is_ok()
    }
}
