//! Format of the stream's operations. Each operation belongs to one group. The payload of a frame contains operations one after another,
//! without gaps. Integers are little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 1 | kind: 1 append, 2 truncate after, 3 purge up to, 4 vote, 5 committed, 6 checkpoint, 7 erase, 8 forward |
//! | 1 | 3 | 0 |
//! | 4 | 4 | group |
//! | 8 | 4 | length of the rest |
//! | 12 | … | depends on the kind, see below |
//!
//! - *append*: entries one after another, in the encoding of [`lovebird_core::format::entry`].
//! - *truncate after*: the last entry that remains (optional point).
//! - *purge up to*: the last purged entry (point).
//! - *vote*: term (8), node (8), incarnation (8), committed (1).
//! - *committed*: an optional entry id.
//! - *checkpoint*: the last purged entry (optional point), the last entry (optional point), the vote (optional), the commit index (optional
//!   entry id).
//! - *erase*: nothing. The group becomes empty, as if it had never existed.
//! - *forward*: the raft index of the group's first entry (8), the optional numbering before the first copied entry, and copies of
//!   consecutive entries that the group already has. The copies replace the originals, and the group's state does not change.
//!
//! Builds without groups refuse *erase* and *forward*. A log that only ever had one group has a *forward* only after a repair.
//!
//! An *entry id* is term (8) and raft index (8). A *point* is an entry id and the optional numbering after that entry: token (24), term
//! (8), position (8), last log index (8), time (8). An *optional* value begins with one byte. This byte is 0 if there is no value, and 1 if
//! the value follows.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, EntryError, EntryId, Header};
use lovebird_core::format::fence::{FenceState, Token};
use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::ports::log_store::Vote;

/// Size of an operation's header in bytes. All kinds of operations have the same header.
pub(crate) const OPERATION_HEADER_BYTES: usize = 12;

const NUMBERING_BYTES: u64 = 56;

/// An entry and the numbering after it. If a purge goes beyond the end of the log, the log does not know the numbering after the last
/// purged entry. A snapshot provides this numbering later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) id: EntryId,
    pub(crate) numbering: Option<FenceState>,
}

/// State of a group at the head of a segment. The checkpoint repeats the facts about the group from earlier segments. So the log can remove
/// an earlier segment when all entries in this segment are purged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last purged entry.
    pub(crate) purged: Option<Point>,
    /// The last entry. If the log has no entries, `last` is the purge point.
    pub(crate) last: Option<Point>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<EntryId>,
}

/// An operation: one change to the log of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Append(Vec<Entry>),
    TruncateAfter(Option<Point>),
    PurgeUpTo(Point),
    Vote(Vote),
    Committed(Option<EntryId>),
    Checkpoint(Checkpoint),
    Erase,
    Forward(Forward),
}

/// Copies of entries from an older segment. The operation repeats the facts that a replay needs when this segment is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forward {
    /// Raft index of the first entry of the group's log.
    pub(crate) first: u64,
    /// The numbering before the first of `entries`.
    pub(crate) before: Option<FenceState>,
    pub(crate) entries: Vec<Entry>,
}

impl Forward {
    /// Size of the fields before the entries.
    pub(crate) fn prefix_bytes(&self) -> u64 {
        8 + 1 + self.before.map_or(0, |_| NUMBERING_BYTES)
    }
}

/// Reason why an operation cannot be read although the checksum of its frame is right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DecodeError {
    /// A later version wrote the operation. The text names the item that this build does not know.
    Unknown(String),
    /// An entry is damaged, but the checksum of its frame is right. So the entry was already damaged when the log wrote the frame.
    Entry(EntryError),
}

impl Operation {
    fn kind(&self) -> u8 {
        match self {
            Operation::Append(_) => 1,
            Operation::TruncateAfter(_) => 2,
            Operation::PurgeUpTo(_) => 3,
            Operation::Vote(_) => 4,
            Operation::Committed(_) => 5,
            Operation::Checkpoint(_) => 6,
            Operation::Erase => 7,
            Operation::Forward(_) => 8,
        }
    }

    /// Whether builds without groups refuse this operation.
    pub(crate) fn needs_groups(&self) -> bool {
        self.kind() > 6
    }

    /// Size of the encoded operation in bytes. The size is exact for an append, and an estimate for all other operations.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Operation::Append(_) => OPERATION_HEADER_BYTES + self.entry_bytes(),
            _ => 256 + self.entry_bytes(),
        }
    }

    /// The new or copied entries in this operation.
    pub(crate) fn entries(&self) -> &[Entry] {
        match self {
            Operation::Append(entries) | Operation::Forward(Forward { entries, .. }) => entries,
            _ => &[],
        }
    }

    /// Size of the encoded entries in this operation.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.entries().iter().map(Entry::encoded_bytes).sum()
    }

    /// Appends the encoded operation to `out`. The header of an operation has [`OPERATION_HEADER_BYTES`] bytes. In an append, the first
    /// entry begins directly after the header.
    pub(crate) fn encode(&self, group: GroupId, out: &mut BytesMut) {
        out.put_u8(self.kind());
        out.put_bytes(0, 3);
        out.put_u32_le(group);
        let length_at = out.len();
        out.put_u32_le(0);
        match self {
            Operation::Append(_) | Operation::Erase => {}
            Operation::Forward(forward) => {
                out.put_u64_le(forward.first);
                put_option(out, &forward.before, put_numbering);
            }
            Operation::TruncateAfter(last) => put_option(out, last, put_point),
            Operation::PurgeUpTo(point) => put_point(out, point),
            Operation::Vote(vote) => put_vote(out, vote),
            Operation::Committed(committed) => put_option(out, committed, put_id),
            Operation::Checkpoint(checkpoint) => {
                put_option(out, &checkpoint.purged, put_point);
                put_option(out, &checkpoint.last, put_point);
                put_option(out, &checkpoint.vote, put_vote);
                put_option(out, &checkpoint.committed, put_id);
            }
        }
        for entry in self.entries() {
            entry.encode(out);
        }
        let length = out.len() - length_at - 4;
        let length = u32::try_from(length).expect("operations are held far below 4 GiB when they are queued");
        out[length_at..length_at + 4].copy_from_slice(&length.to_le_bytes());
    }

    /// Decodes the first operation of a payload. The caller has verified the checksum of the payload. So an operation with an unknown form
    /// is not damaged: a later version wrote it.
    pub(crate) fn decode(payload: &mut Bytes) -> Result<(GroupId, Operation), DecodeError> {
        let kind = payload.first().copied().unwrap_or_default();
        match Operation::take(payload) {
            Ok(Some(taken)) => Ok(taken),
            Ok(None) => Err(DecodeError::Unknown(match kind {
                1..=8 => format!("an operation of kind {kind} in a new form"),
                _ => format!("an operation of kind {kind}"),
            })),
            Err(error) => Err(error.unknown().map_or(DecodeError::Entry(error), DecodeError::Unknown)),
        }
    }

    /// Decodes one operation. Returns `None` if this build does not know the form of the operation.
    fn take(payload: &mut Bytes) -> Result<Option<(GroupId, Operation)>, EntryError> {
        if payload.len() < OPERATION_HEADER_BYTES {
            return Ok(None);
        }
        let kind = payload.get_u8();
        // These bytes are 0 in this version. If they are not 0, a later version wrote the operation, and this build cannot read it.
        let reserved = payload.get_uint_le(3);
        let group = payload.get_u32_le();
        let length = payload.get_u32_le() as usize;
        if reserved != 0 || payload.len() < length {
            return Ok(None);
        }
        let mut bytes = payload.split_to(length);
        let mut operation = Operation::decode_fields(kind, &mut bytes);
        if let Some(Operation::Append(entries) | Operation::Forward(Forward { entries, .. })) = &mut operation
        {
            while !bytes.is_empty() {
                entries.push(Entry::decode(&mut bytes)?);
            }
        }
        Ok(operation.filter(|_| bytes.is_empty()).map(|operation| (group, operation)))
    }

    /// Decodes the content of an operation, except its entries.
    fn decode_fields(kind: u8, bytes: &mut Bytes) -> Option<Operation> {
        Some(match kind {
            1 => Operation::Append(Vec::new()),
            2 => Operation::TruncateAfter(get_option(bytes, get_point)?),
            3 => Operation::PurgeUpTo(get_point(bytes)?),
            4 => Operation::Vote(get_vote(bytes)?),
            5 => Operation::Committed(get_option(bytes, get_id)?),
            6 => Operation::Checkpoint(Checkpoint {
                purged: get_option(bytes, get_point)?,
                last: get_option(bytes, get_point)?,
                vote: get_option(bytes, get_vote)?,
                committed: get_option(bytes, get_id)?,
            }),
            7 => Operation::Erase,
            8 => Operation::Forward(Forward {
                first: bytes.try_get_u64_le().ok()?,
                before: get_option(bytes, get_numbering)?,
                entries: Vec::new(),
            }),
            _ => return None,
        })
    }
}

pub(crate) fn put_option<T>(out: &mut BytesMut, value: &Option<T>, put: impl FnOnce(&mut BytesMut, &T)) {
    out.put_u8(u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_id(out: &mut BytesMut, id: &EntryId) {
    out.put_u64_le(id.term);
    out.put_u64_le(id.raft_index);
}

fn put_point(out: &mut BytesMut, point: &Point) {
    put_id(out, &point.id);
    put_option(out, &point.numbering, put_numbering);
}

pub(crate) fn put_numbering(out: &mut BytesMut, numbering: &FenceState) {
    out.put_u64_le(numbering.token.node);
    out.put_u64_le(numbering.token.incarnation);
    out.put_u64_le(numbering.token.counter);
    out.put_u64_le(numbering.term);
    out.put_u64_le(numbering.position);
    out.put_u64_le(numbering.last_index);
    out.put_u64_le(numbering.time);
}

fn put_vote(out: &mut BytesMut, vote: &Vote) {
    out.put_u64_le(vote.term);
    out.put_u64_le(vote.node.node);
    out.put_u64_le(vote.node.incarnation);
    out.put_u8(u8::from(vote.committed));
}

pub(crate) fn get_option<T>(
    bytes: &mut Bytes,
    get: impl FnOnce(&mut Bytes) -> Option<T>,
) -> Option<Option<T>> {
    match bytes.try_get_u8().ok()? {
        0 => Some(None),
        1 => get(bytes).map(Some),
        _ => None,
    }
}

fn get_id(bytes: &mut Bytes) -> Option<EntryId> {
    let term = bytes.try_get_u64_le().ok()?;
    let raft_index = bytes.try_get_u64_le().ok()?;
    // Refuse the highest possible raft index, so that callers can add 1 to a raft index without an overflow.
    (raft_index < u64::MAX).then_some(EntryId { term, raft_index })
}

fn get_point(bytes: &mut Bytes) -> Option<Point> {
    let id = get_id(bytes)?;
    Some(Point { id, numbering: get_option(bytes, get_numbering)? })
}

pub(crate) fn get_numbering(bytes: &mut Bytes) -> Option<FenceState> {
    let token = Token {
        node: bytes.try_get_u64_le().ok()?,
        incarnation: bytes.try_get_u64_le().ok()?,
        counter: bytes.try_get_u64_le().ok()?,
    };
    Some(FenceState {
        token,
        term: bytes.try_get_u64_le().ok()?,
        position: bytes.try_get_u64_le().ok()?,
        last_index: bytes.try_get_u64_le().ok()?,
        time: bytes.try_get_u64_le().ok()?,
    })
}

fn get_vote(bytes: &mut Bytes) -> Option<Vote> {
    let term = bytes.try_get_u64_le().ok()?;
    let node = RaftId::new(bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
    let committed = match bytes.try_get_u8().ok()? {
        0 => false,
        1 => true,
        _ => return None,
    };
    Some(Vote { term, node, committed })
}

/// `before` is the numbering before an entry. Returns the numbering after this entry. If the records of the entry get log indexes, also
/// returns the log index of the first record.
///
/// While the numbering is unknown, only entries without records are allowed, because they need no log index. After such an entry, the
/// numbering is still unknown. The numbering stays unknown even after an entry that opens sessions, although such an entry normally changes
/// the numbering.
///
/// # Errors
/// Fails if the numbering is unknown and the entry has records. Also fails if the entry has a wrong log index. The error is a sentence that
/// gives the reason.
pub(crate) fn advance_numbering(
    before: Option<FenceState>,
    header: &Header,
) -> Result<(Option<FenceState>, Option<u64>), String> {
    let Some(before) = before else {
        if header.record_count > 0 {
            return Err(format!(
                "entry {}:{} has records, but the log was purged beyond its end and does not know the next log index: \
                 install the snapshot first",
                header.term, header.raft_index
            ));
        }
        return Ok((None, None));
    };
    let (after, first) = lovebird_core::format::fence::count(before, header);
    if header.first_index != 0 && header.first_index != first.unwrap_or(0) {
        let why =
            if after == before { "the entry does not count" } else { "the entry has no records that count" };
        return Err(format!(
            "the first record of entry {}:{} has log index {}, expected {}",
            header.term,
            header.raft_index,
            header.first_index,
            first.map_or(format!("none, since {why}"), |first| first.to_string())
        ));
    }
    Ok((Some(after), first))
}
