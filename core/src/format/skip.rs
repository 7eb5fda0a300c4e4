//! The data of skipped records: what a node stores about them, and what callers and subscribers get in their place.
//!
//! A stored value is *sealed*: one byte for the layout, the value in bincode, and the CRC-32C of both.

use std::collections::BTreeMap;
use std::{fmt, io};

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use super::codec::{Bincode, Codec, Data};
use super::directory::is_on_disk;
use super::entry::{Entry, EntryKind, Header};
use super::identity::{ClusterId, GroupId, Membership, RaftId};
use super::record::{Number, RECORD_HEADER_BYTES, push_record, records_in};
use super::reply::{end_of_reply, first_reply};
use super::versions::Versions;

/// The error that stands in place of a skipped command's reply. Replicas store it and clients compare it, so never
/// change it.
pub(crate) const SKIPPED_REPLY: &str =
    "the command could not be applied, so it was skipped and has no effect";

/// A subscriber gets a skipped record as a wake with this payload. A real wake has an empty one. So the log
/// indexes have no gap, and everything that ignores wakes ignores the record.
pub(crate) const PLACEHOLDER: &[u8] = b"skipped";

const LAYOUT: u8 = 1;

/// A committed record. Its term and its log time tell it from the records of a log that was cut back and continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordId {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) time: u64,
}

impl RecordId {
    /// The record with this log index, in the entry with this header.
    pub(crate) fn of(header: &Header, index: u64) -> Self {
        RecordId { index, term: header.term, time: header.time }
    }

    /// Its log index, if it is in the entry with this header.
    pub fn index_in(self, header: &Header) -> Option<u64> {
        let indexes = header.first_index..header.first_index + u64::from(header.record_count);
        (indexes.contains(&self.index) && self == RecordId::of(header, self.index)).then_some(self.index)
    }
}

/// The way in which a record has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FailureKind {
    /// The service panicked, or a service on disk returned an error.
    Panic,
    /// The record ran for longer than its limit.
    Time,
    /// The record needed more memory or more disk space than it may have.
    Space,
    /// The process ended several times while it applied the record.
    Abort,
}

impl fmt::Display for FailureKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FailureKind::Panic => "the service panics or returns an error",
            FailureKind::Time => "it takes too long",
            FailureKind::Space => "it needs too much memory or disk space",
            FailureKind::Abort => "it ends the process",
        })
    }
}

/// The decision to skip a record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// `None` if all members that saw the failure have restarted since.
    pub(crate) failure: Option<FailureKind>,
    /// If an operator has decided without a full proof, any of these members may have applied the record.
    pub(crate) suspects: Vec<RaftId>,
}

impl Verdict {
    /// Whether a member may have shown the record's effect before the skip.
    pub fn is_risky(&self) -> bool {
        !self.suspects.is_empty()
    }
}

/// The skipped records of one group.
pub type Verdicts = BTreeMap<RecordId, Verdict>;

/// What one replica must remember across a power loss.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    pub(crate) verdicts: Verdicts,
    /// The replica to which the remaining fields belong.
    pub(crate) incarnation: u64,
    /// The records that it has promised not to apply. Each says whether it is proven that it never did.
    pub(crate) promises: BTreeMap<RecordId, bool>,
    /// The other members have told it all verdicts up to this log index.
    pub(crate) cleared: Option<u64>,
    /// The build that has last tried a migration, and the number of its trials in a row that never returned.
    pub(crate) unfinished_trials: (u64, u32),
}

impl Ledger {
    /// The number of records that the group has skipped.
    pub fn skip_count(&self) -> usize {
        self.verdicts.len()
    }

    /// The ledger of a replica that is restored up to the log index `last`. The suspects belong to the old cluster.
    pub fn restored(mut verdicts: Verdicts, last: u64) -> Ledger {
        verdicts.retain(|record, _| record.index <= last);
        verdicts.values_mut().for_each(|verdict| verdict.suspects.clear());
        Ledger { verdicts, ..Ledger::default() }
    }

    /// Whether the record was skipped.
    pub fn has_skipped(&self, record: RecordId) -> bool {
        self.verdicts.contains_key(&record)
    }

    /// Whether this ledger has all verdicts and promises of another one.
    pub fn covers(&self, other: &Ledger) -> bool {
        other.verdicts.keys().all(|record| self.has_skipped(*record))
            && other.promises.keys().all(|record| self.promises.contains_key(record))
    }

    /// The ledger of this replica after a rescue.
    ///
    /// Its promises stay. The lost members may have completed such a skip, and told a caller that the command has no effect. So the
    /// replica waits before the record until an operator decides.
    pub fn rescued(self) -> Ledger {
        Ledger {
            verdicts: self.verdicts,
            incarnation: self.incarnation,
            promises: self.promises,
            ..Ledger::default()
        }
    }

    /// The ledger of the replica `incarnation`, which a rescue puts together from several copies. A copy that is certainly the latest
    /// state of its replica comes with the id of its disk. `memberships` are those in the group's log.
    pub fn joined(
        incarnation: u64,
        copies: &[(Ledger, Option<RaftId>)],
        memberships: &[&Membership],
    ) -> Ledger {
        let mut joined = Ledger { incarnation, ..Ledger::default() };
        for (copy, _) in copies {
            joined.verdicts.extend(copy.verdicts.clone());
            joined.promises.extend(copy.promises.keys().map(|record| (*record, false)));
        }
        // A skip at a risk needs the promises of only a majority. So there was no skip if each majority has a voter without one.
        joined.promises.retain(|record, _| {
            let has_not_promised = |voter| {
                copies.iter().any(|(copy, disk)| {
                    disk.is_some_and(|disk| is_on_disk(voter, disk)) && !copy.promises.contains_key(record)
                })
            };
            memberships.is_empty()
                || memberships.iter().any(|members| members.is_majority(|voter| !has_not_promised(voter)))
        });
        joined.promises.retain(|record, _| !joined.verdicts.contains_key(record));
        joined
    }
}

/// The ledgers of one node.
pub type Ledgers = BTreeMap<GroupId, Ledger>;

/// A command that has failed, with all that the debugger needs to run it again.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeptRecord {
    pub(crate) id: RecordId,
    /// The seed of the group's random numbers.
    pub(crate) origin: ClusterId,
    pub(crate) versions: Versions,
    pub(crate) command: Vec<u8>,
}

/// Encodes a value for a file.
pub fn seal(value: &impl Data) -> Vec<u8> {
    let mut bytes = vec![LAYOUT];
    bytes.extend(Bincode::encode(value).expect("the data of skips is plain"));
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Decodes the result of [`seal`]. Fails with `InvalidData` if the bytes are damaged.
pub fn unseal<T: Data>(bytes: &[u8]) -> io::Result<T> {
    let sound =
        bytes.split_last_chunk().filter(|(rest, checksum)| crc32c::crc32c(rest).to_le_bytes() == **checksum);
    match sound {
        Some(([LAYOUT, value @ ..], _)) => Bincode::decode(value).map_err(io::Error::other),
        Some(([_, ..], _)) => {
            Err(io::Error::new(io::ErrorKind::Unsupported, "a later release has written it"))
        }
        _ => Err(io::Error::new(io::ErrorKind::InvalidData, "it does not match its checksum")),
    }
}

/// Says for each reply of a batch whether its command was skipped.
pub(crate) fn skipped_replies(mut replies: &[u8]) -> impl Iterator<Item = bool> {
    std::iter::from_fn(move || {
        let is_skipped = first_reply(replies)?.is_err_and(|text| text == SKIPPED_REPLY);
        replies = &replies[end_of_reply(replies, 0)?..];
        Some(is_skipped)
    })
}

/// Splits an entry for a subscriber, so that a [`PLACEHOLDER`] stands for each of the records `skipped`. These are
/// log indexes within the entry, in ascending order.
pub(crate) fn with_placeholders(entry: Entry, skipped: &[u64], out: &mut Vec<Entry>) {
    if skipped.is_empty() {
        return out.push(entry);
    }
    let mut push = |kind, first_index: u64, end_index: u64, body| {
        if first_index < end_index {
            let mut part = Entry::new(kind, body);
            let Header { body_bytes, body_crc, .. } = part.header;
            let record_count = (end_index - first_index) as u32;
            part.header = Header { kind, first_index, record_count, body_bytes, body_crc, ..entry.header };
            out.push(part);
        }
    };
    let mut rest = entry.body.clone();
    let mut next = entry.header.first_index;
    let mut take = |count: u64| {
        let records = records_in(&rest).flatten().take(count as usize);
        let bytes = records.map(|record| RECORD_HEADER_BYTES + record.payload.len()).sum();
        rest.split_to(bytes)
    };
    for &index in skipped {
        push(entry.header.kind, next, index, take(index - next));
        take(1);
        let mut placeholder = BytesMut::new();
        push_record(&mut placeholder, Number::NONE, PLACEHOLDER);
        push(EntryKind::Wake, index, index + 1, placeholder.freeze());
        next = index + 1;
    }
    let end = entry.header.first_index + u64::from(entry.header.record_count);
    push(entry.header.kind, next, end, rest);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joined_ledger_keeps_a_promise_unless_the_copies_settle_it() {
        let record = RecordId { index: 7, term: 1, time: 0 };
        let promised = Ledger { promises: [(record, true)].into(), ..Ledger::default() };
        let skipped = Ledger::restored([(record, Verdict { failure: None, suspects: Vec::new() })].into(), 7);
        let members =
            Membership { voters: vec![(1..=3).map(RaftId::from).collect()], ..Membership::default() };
        let latest = |node: u64, ledger: &Ledger| (ledger.clone(), Some(RaftId::from(node)));
        let beside = |others: &[(Ledger, Option<RaftId>)]| {
            let mut copies = others.to_vec();
            copies.push(latest(1, &promised));
            let joined = Ledger::joined(1, &copies, &[&members]);
            (joined.promises.contains_key(&record), joined.has_skipped(record))
        };
        let empty = Ledger::default();
        assert_eq!(beside(&[latest(2, &promised)]), (true, false));
        assert_eq!(beside(&[latest(2, &empty)]), (true, false));
        assert_eq!(beside(&[latest(2, &empty), (empty.clone(), None)]), (true, false));
        assert_eq!(beside(&[latest(2, &empty), latest(3, &empty)]), (false, false));
        assert_eq!(beside(&[(skipped, None)]), (false, true));
    }
}
