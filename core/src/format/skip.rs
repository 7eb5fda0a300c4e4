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
use super::record::{Number, push_record, records_in};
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

/// A ledger keeps this many of its newest verdicts for the operator's list. A simulated run has only a few skips.
const KEPT_VERDICTS: usize = if cfg!(madsim) { 1 } else { 16 };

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
///
/// In a snapshot or a clearance, the list may lack the verdicts up to a log index, its *horizon*. It then has an entry for the log
/// index 0, which no record has, with the horizon in place of the log time. Only library version 9 makes such an entry.
pub type Verdicts = BTreeMap<RecordId, Verdict>;

/// The log index up to which a list from another replica may lack verdicts.
pub(crate) fn horizon_of(verdicts: &Verdicts) -> u64 {
    verdicts.keys().take_while(|record| record.index == 0).last().map_or(0, |record| record.time)
}

/// What remains of the verdicts that a ledger no longer has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forgotten {
    /// The ledger may lack the verdicts up to this log index, except for the risky ones.
    pub(crate) horizon: u64,
    /// The number of verdicts that this node has dropped.
    count: u64,
}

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
    /// [`seal_ledgers`] stores this field after all ledgers.
    #[serde(skip)]
    pub(crate) forgotten: Forgotten,
}

impl Ledger {
    /// The number of verdicts that this ledger has ever had. It never falls.
    pub fn skip_count(&self) -> usize {
        self.verdicts.len() + self.forgotten.count as usize
    }

    /// Whether this ledger can no longer tell if the record with this log index was skipped.
    pub fn has_forgotten(&self, index: u64) -> bool {
        (1..=self.forgotten.horizon).contains(&index)
    }

    /// The records whose verdicts may be forgotten, the newest first. Backups depend on the risky verdicts, so these stay.
    pub(crate) fn forgettable(&self) -> impl DoubleEndedIterator<Item = RecordId> {
        let older = self.verdicts.iter().rev().skip(KEPT_VERDICTS);
        older.filter(|(_, verdict)| !verdict.is_risky()).map(|(record, _)| *record)
    }

    /// Drops the [forgettable](Ledger::forgettable) verdicts up to this log index.
    pub(crate) fn forget(&mut self, last: u64) {
        let old: Vec<RecordId> = self.forgettable().filter(|record| record.index <= last).collect();
        for record in old {
            self.verdicts.remove(&record);
            self.forgotten.horizon = self.forgotten.horizon.max(record.index);
            self.forgotten.count += 1;
        }
    }

    /// The verdicts and the horizon, for a snapshot or another replica.
    pub(crate) fn shared(&self) -> Verdicts {
        let mut verdicts = self.verdicts.clone();
        if self.forgotten.horizon > 0 {
            let horizon = RecordId { index: 0, term: 0, time: self.forgotten.horizon };
            verdicts.insert(horizon, Verdict { failure: None, suspects: Vec::new() });
        }
        verdicts
    }

    /// Adds the result of [`Ledger::shared`]. An older snapshot does not bring a forgotten verdict back.
    pub(crate) fn learn(&mut self, mut verdicts: Verdicts) {
        let horizon = horizon_of(&verdicts);
        verdicts.retain(|record, verdict| verdict.is_risky() || record.index > self.forgotten.horizon);
        self.verdicts.extend(verdicts);
        self.forgotten.horizon = self.forgotten.horizon.max(horizon);
    }

    /// The ledger of a later replica of the group on the same node. Its log may be another one, so it takes its horizon from the
    /// snapshot with which it begins.
    pub(crate) fn handed_to(self, incarnation: u64) -> Ledger {
        let forgotten = Forgotten { horizon: 0, ..self.forgotten };
        Ledger { verdicts: self.verdicts, incarnation, forgotten, ..Ledger::default() }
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

    /// Whether this ledger has all verdicts and promises of another one, except for the verdicts that it no longer needs.
    pub fn covers(&self, other: &Ledger) -> bool {
        let is_needless =
            |record: &RecordId, verdict: &Verdict| !verdict.is_risky() && self.has_forgotten(record.index);
        other
            .verdicts
            .iter()
            .all(|(record, verdict)| self.has_skipped(*record) || is_needless(record, verdict))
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
            forgotten: self.forgotten,
            ..Ledger::default()
        }
    }

    /// The ledger of the replica `incarnation`, which a rescue puts together from several copies. A copy that is certainly the latest
    /// state of its replica comes with the id of its disk. `memberships` are those in the group's log. The replica takes its
    /// horizon from the snapshot with which it begins.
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

/// Encodes the ledgers for their file. What they have forgotten follows them, but only if there is any. Until then, release 0.2.4
/// can read the file.
pub fn seal_ledgers(ledgers: &Ledgers) -> Vec<u8> {
    let mut tail: Vec<(GroupId, Forgotten)> =
        ledgers.iter().map(|(group, ledger)| (*group, ledger.forgotten)).collect();
    tail.retain(|(_, forgotten)| *forgotten != Forgotten::default());
    if tail.is_empty() { seal(ledgers) } else { seal(&(ledgers.clone(), tail)) }
}

/// Decodes the result of [`seal_ledgers`]. The errors are those of [`unseal`].
pub fn unseal_ledgers(bytes: &[u8]) -> io::Result<Ledgers> {
    if let Ok(ledgers) = unseal::<Ledgers>(bytes) {
        return Ok(ledgers);
    }
    let (mut ledgers, tail) = unseal::<(Ledgers, Vec<(GroupId, Forgotten)>)>(bytes)?;
    for (group, forgotten) in tail {
        ledgers.entry(group).or_default().forgotten = forgotten;
    }
    Ok(ledgers)
}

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
        let bytes = records.map(|record| record.encoded_bytes()).sum();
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

    const KEPT: u64 = KEPT_VERDICTS as u64;

    /// The ledger of a group that has skipped the records up to `last`, and record 2 at a risk.
    fn skipped_up_to(last: u64) -> Ledger {
        let skip = |index: u64| {
            let suspects = if index == 2 { vec![RaftId::from(1)] } else { Vec::new() };
            (RecordId { index, term: 1, time: 0 }, Verdict { failure: None, suspects })
        };
        Ledger { verdicts: (1..=last).map(skip).collect(), ..Ledger::default() }
    }

    fn indexes(ledger: &Ledger) -> Vec<u64> {
        ledger.verdicts.keys().map(|record| record.index).collect()
    }

    #[test]
    fn a_ledger_keeps_its_risky_and_its_newest_verdicts_and_its_count() {
        let whole = skipped_up_to(10 + KEPT);
        for (last, horizon) in [(0, 0), (2, 1), (5, 5), (u64::MAX, 10)] {
            let mut ledger = whole.clone();
            ledger.forget(last);
            let kept: Vec<u64> = (1..=10 + KEPT).filter(|index| *index == 2 || *index > horizon).collect();
            assert_eq!(indexes(&ledger), kept);
            assert_eq!(ledger.has_forgotten(horizon), horizon > 0);
            assert!(!ledger.has_forgotten(horizon + 1));
            assert!(ledger.covers(&whole));
            for later in [ledger.clone(), ledger.clone().rescued(), ledger.handed_to(7)] {
                assert_eq!(later.skip_count(), whole.skip_count());
            }
        }
    }

    #[test]
    fn a_shared_list_carries_its_horizon_and_brings_nothing_back() {
        let whole = skipped_up_to(10 + KEPT);
        let mut ledger = whole.clone();
        ledger.forget(5);
        let mut newcomer = Ledger::default();
        newcomer.learn(ledger.shared());
        assert_eq!(newcomer.shared(), ledger.shared());
        assert_eq!(indexes(&newcomer), indexes(&ledger));
        assert_eq!(horizon_of(&newcomer.shared()), 5);

        let before = ledger.clone();
        ledger.learn(whole.shared());
        assert_eq!(ledger, before);
        assert!(!ledger.handed_to(7).has_forgotten(1), "a recreated group begins at log index 1 again");
    }

    #[test]
    fn ledgers_keep_the_bytes_of_release_0_2_4_until_one_has_forgotten() {
        let mut ledgers = Ledgers::from([(0, skipped_up_to(1)), (3, skipped_up_to(10 + KEPT))]);
        assert_eq!(seal_ledgers(&ledgers), seal(&ledgers));
        assert_eq!(ledgers[&3].shared(), ledgers[&3].verdicts);
        assert_eq!(unseal_ledgers(&seal(&ledgers)).unwrap(), ledgers);

        ledgers.get_mut(&3).unwrap().forget(5);
        let sealed = seal_ledgers(&ledgers);
        assert_eq!(unseal_ledgers(&sealed).unwrap(), ledgers);
        assert!(unseal::<Ledgers>(&sealed).is_err(), "an older build must not miss the horizon");
    }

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
