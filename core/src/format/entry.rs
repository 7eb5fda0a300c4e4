//! Entries: the units that consensus agrees on, and their binary format.
//!
//! An entry consists of a header of [`HEADER_BYTES`] bytes and a body. Its bytes are the same in the leader's memory, on each disk, on the
//! network and at a subscriber. The body depends on the kind of entry:
//!
//! - `Commands` and `Outcomes`: a batch of records ([`crate::format::record`]).
//! - `Wake`: one record with an empty payload. From version 10 of the library on, it may be many such records, or one whose payload is
//!   the log time of a skipped wake, in 8 bytes ([`crate::service::wakes`]).
//! - `Sessions`: a batch of session openings ([`crate::session`]), which are not counted as records. From version 6 of
//!   the library on, it may hold new budgets for keys instead, from version 7 on the order of a drain, and from version 9 on
//!   how far keys have aged.
//! - `Membership`: the encoded membership.
//! - `Version`: a [`crate::format::versions::VersionEntry`].
//! - All others: empty.
//!
//! The header is little-endian:
//!
//! | offset | bytes | field |
//! |---:|---:|---|
//! | 0 | 1 | version, 1 |
//! | 1 | 1 | kind: 1 blank, 2 membership, 3 barrier, 4 commands, 5 outcomes, 6 sessions, 7 version, 8 wake |
//! | 2 | 1 | codec of the records: 0 none, 1 bincode 2 standard |
//! | 3 | 1 | flags, 0 (reserved for compression) |
//! | 4 | 4 | group |
//! | 8 | 8 | term |
//! | 16 | 8 | raft index |
//! | 24 | 8 | log index of the first record; 0 if the entry has no records with a log index |
//! | 32 | 4 | number of records |
//! | 36 | 4 | length of the body in bytes |
//! | 40 | 8 | log time: nanoseconds since the Unix epoch; 0 in blank and membership entries, and in barriers written by builds after release 0.1 |
//! | 48 | 8 | fence: node of the token |
//! | 56 | 8 | fence: incarnation of the token |
//! | 64 | 8 | fence: counter of the token |
//! | 72 | 8 | fence: position |
//! | 80 | 4 | CRC-32C of the body, computed when the body is built |
//! | 84 | 4 | CRC-32C of bytes 0 to 83, computed when raft index, term and log index are set |
//!
//! The bytes of existing formats must never change. A test compares them with the encoded entries in `core/tests/fixtures`.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;

use crate::format::fence::{Fence, Token};
use crate::format::identity::GroupId;

/// Length of the header before an entry's body, in bytes.
pub const HEADER_BYTES: usize = 88;

/// The version of the format that this crate writes.
pub const ENTRY_VERSION: u8 = 1;

/// Maximum size of an entry's body: 64 MiB. Proposals are far smaller. The decoder treats an entry with a larger body as damaged.
pub const BODY_BYTES_MAX: usize = 64 << 20;

/// Raft's log id: the term and the raft index of an entry. Only consensus and the log engine use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct EntryId {
    /// The term in which the entry was appended.
    pub term: u64,
    /// The raft index of the entry. Raft indexes start at 0 and have no gaps.
    pub raft_index: u64,
}

impl EntryId {
    /// The id of the entry at `raft_index`, appended in `term`.
    pub fn new(term: u64, raft_index: u64) -> Self {
        EntryId { term, raft_index }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.term, self.raft_index)
    }
}

/// The kind of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// An empty entry that consensus appends at the start of a term.
    Blank,
    /// A change of members.
    Membership,
    /// A control entry that a leader writes before its first proposal; see [`crate::format::fence`].
    Barrier,
    /// A batch of commands in the state machine model, as clients sent them.
    Commands,
    /// A batch of commands in the primary-backup model, as the primary computed them from clients' requests.
    Outcomes,
    /// A batch of session openings. Such an entry holds no records, but it has a token and a position ([`crate::format::fence`]).
    Sessions,
    /// Sets the versions that are in force after this entry ([`crate::format::versions`]). Such an entry holds no records, but it has a
    /// token and a position.
    Version,
    /// Records that make the service handle its due timers. The leader writes them.
    Wake,
}

impl EntryKind {
    /// Whether entries of this kind hold records. Only records have log indexes.
    pub fn holds_records(self) -> bool {
        matches!(self, EntryKind::Commands | EntryKind::Outcomes | EntryKind::Wake)
    }

    fn to_byte(self) -> u8 {
        match self {
            EntryKind::Blank => 1,
            EntryKind::Membership => 2,
            EntryKind::Barrier => 3,
            EntryKind::Commands => 4,
            EntryKind::Outcomes => 5,
            EntryKind::Sessions => 6,
            EntryKind::Version => 7,
            EntryKind::Wake => 8,
        }
    }

    fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(EntryKind::Blank),
            2 => Some(EntryKind::Membership),
            3 => Some(EntryKind::Barrier),
            4 => Some(EntryKind::Commands),
            5 => Some(EntryKind::Outcomes),
            6 => Some(EntryKind::Sessions),
            7 => Some(EntryKind::Version),
            8 => Some(EntryKind::Wake),
            _ => None,
        }
    }
}

/// The decoded header of an entry. [`Header::encode`] adds the header's own CRC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The codec of the records; see [`crate::format::codec`].
    pub codec: u8,
    /// The group whose log holds the entry.
    pub group: GroupId,
    /// The entry's term.
    pub term: u64,
    /// The entry's raft index.
    pub raft_index: u64,
    /// The log index of the first record; 0 if the entry has no records with a log index.
    pub first_index: u64,
    /// Number of records in the entry.
    pub record_count: u32,
    /// Length of the body in bytes.
    pub body_bytes: u32,
    /// Log time: nanoseconds since the Unix epoch.
    pub time: u64,
    /// The token of the leader's barrier, and the entry's position after that barrier.
    pub fence: Fence,
    /// CRC-32C of the body.
    pub body_crc: u32,
}

#[inline(always)]
fn u32_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

#[inline(always)]
fn u64_at(bytes: &[u8; HEADER_BYTES], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

impl Header {
    /// Encodes the header, and adds its CRC.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut out = &mut bytes[..];
        out.put_u8(ENTRY_VERSION);
        out.put_u8(self.kind.to_byte());
        out.put_u8(self.codec);
        out.put_u8(0);
        out.put_u32_le(self.group);
        out.put_u64_le(self.term);
        out.put_u64_le(self.raft_index);
        out.put_u64_le(self.first_index);
        out.put_u32_le(self.record_count);
        out.put_u32_le(self.body_bytes);
        out.put_u64_le(self.time);
        out.put_u64_le(self.fence.token.node);
        out.put_u64_le(self.fence.token.incarnation);
        out.put_u64_le(self.fence.token.counter);
        out.put_u64_le(self.fence.position);
        out.put_u32_le(self.body_crc);
        let crc = crc32c::crc32c(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes a header, and checks it as far as possible without the body.
    pub fn decode(bytes: &[u8]) -> Result<Header, EntryError> {
        if bytes.len() < HEADER_BYTES {
            return Err(EntryError::Short { need: HEADER_BYTES, have: bytes.len() });
        }
        // The offsets are constants, so the compiler removes the bounds checks. This saves time, because a replay decodes a header for
        // every entry.
        let bytes: &[u8; HEADER_BYTES] = bytes[..HEADER_BYTES].try_into().expect("the slice has this length");
        if crc32c::crc32c(&bytes[..HEADER_BYTES - 4]) != u32_at(bytes, HEADER_BYTES - 4) {
            return Err(EntryError::HeaderCrc);
        }
        let [version, kind, codec, flags, ..] = *bytes;
        if version != ENTRY_VERSION {
            return Err(EntryError::Version { found: version });
        }
        let kind = EntryKind::from_byte(kind).ok_or(EntryError::Kind { found: kind })?;
        if flags != 0 {
            return Err(EntryError::Flags { found: flags });
        }
        let token =
            Token { node: u64_at(bytes, 48), incarnation: u64_at(bytes, 56), counter: u64_at(bytes, 64) };
        let header = Header {
            kind,
            codec,
            group: u32_at(bytes, 4),
            term: u64_at(bytes, 8),
            raft_index: u64_at(bytes, 16),
            first_index: u64_at(bytes, 24),
            record_count: u32_at(bytes, 32),
            body_bytes: u32_at(bytes, 36),
            time: u64_at(bytes, 40),
            fence: Fence { token, position: u64_at(bytes, 72) },
            body_crc: u32_at(bytes, 80),
        };
        if header.body_bytes as usize > BODY_BYTES_MAX {
            return Err(EntryError::Large { bytes: header.body_bytes as usize });
        }
        Ok(header)
    }
}

/// An entry: a header and a body.
///
/// `Debug` and `Display` never print the body.
#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    /// The header.
    pub header: Header,
    /// The body. The format of the body depends on the [`EntryKind`]; see the module documentation.
    pub body: Bytes,
}

impl Entry {
    /// Creates an entry that is not in the log yet: its term, raft index and first log index are 0.
    ///
    /// # Panics
    /// Panics if the body is larger than [`BODY_BYTES_MAX`]. No replica could decode such an entry.
    pub fn new(kind: EntryKind, body: Bytes) -> Self {
        assert!(
            body.len() <= BODY_BYTES_MAX,
            "an entry's body of {} bytes exceeds the limit of {BODY_BYTES_MAX}",
            body.len()
        );
        let header = Header {
            kind,
            codec: 0,
            group: 0,
            term: 0,
            raft_index: 0,
            first_index: 0,
            record_count: 0,
            body_bytes: body.len() as u32,
            time: 0,
            fence: Fence::default(),
            body_crc: crc32c::crc32c(&body),
        };
        Entry { header, body }
    }

    /// The entry's term and raft index.
    pub fn id(&self) -> EntryId {
        EntryId { term: self.header.term, raft_index: self.header.raft_index }
    }

    /// Number of bytes that [`Entry::encode`] appends.
    pub fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    /// Appends the entry's bytes to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        out.put_slice(&self.header.encode());
        out.put_slice(&self.body);
    }

    /// Decodes one entry from the front of `bytes`, without copying, and checks both CRCs.
    pub fn decode(bytes: &mut Bytes) -> Result<Entry, EntryError> {
        let header = Header::decode(bytes)?;
        let need = HEADER_BYTES + header.body_bytes as usize;
        if bytes.len() < need {
            return Err(EntryError::Short { need, have: bytes.len() });
        }
        let body = bytes.slice(HEADER_BYTES..need);
        if crc32c::crc32c(&body) != header.body_crc {
            return Err(EntryError::BodyCrc { number: header.raft_index });
        }
        bytes.advance(need);
        Ok(Entry { header, body })
    }
}

/// Encodes several entries, one after the other, for an append message.
pub fn encode_entries(entries: &[Entry]) -> Bytes {
    let mut out = BytesMut::with_capacity(entries.iter().map(Entry::encoded_bytes).sum());
    for entry in entries {
        entry.encode(&mut out);
    }
    out.freeze()
}

/// Decodes the entries of an append message, without copying.
pub fn decode_entries(mut bytes: Bytes) -> Result<Vec<Entry>, EntryError> {
    let mut entries = Vec::new();
    while !bytes.is_empty() {
        entries.push(Entry::decode(&mut bytes)?);
    }
    Ok(entries)
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Header { kind, first_index, record_count, body_bytes, .. } = self.header;
        write!(f, "{} {kind:?}", self.id())?;
        if record_count > 0 {
            write!(f, " of {record_count} records from {first_index}, {body_bytes} bytes")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl EntryError {
    /// If a newer build has written the entry, names the part that this build does not know, for example "an entry of kind 9". Returns
    /// `None` if the bytes are damaged.
    pub fn unknown(&self) -> Option<String> {
        match self {
            EntryError::Version { found } => Some(format!("an entry of format version {found}")),
            EntryError::Kind { found } => Some(format!("an entry of kind {found}")),
            EntryError::Flags { found } => Some(format!("an entry with flags {found:#04x}")),
            EntryError::Short { .. }
            | EntryError::HeaderCrc
            | EntryError::BodyCrc { .. }
            | EntryError::Large { .. } => None,
        }
    }
}

/// The reason why bytes are not a valid entry.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum EntryError {
    /// The bytes end too early.
    #[error("expected an entry of {need} bytes, found {have}")]
    Short {
        /// Bytes needed.
        need: usize,
        /// Bytes found.
        have: usize,
    },
    /// The header does not match its CRC.
    #[error("the entry's header does not match its checksum")]
    HeaderCrc,
    /// The body does not match its CRC.
    #[error("the body of entry {number} does not match its checksum")]
    BodyCrc {
        /// The entry's raft index.
        number: u64,
    },
    /// A version that this build does not know.
    #[error(
        "the entry has format version {found}, but this build only knows {ENTRY_VERSION}: upgrade this node"
    )]
    Version {
        /// The version found.
        found: u8,
    },
    /// A kind that this build does not know.
    #[error("the entry is of kind {found}, which this build does not know: upgrade this node")]
    Kind {
        /// The kind found.
        found: u8,
    },
    /// Flags that this build does not know.
    #[error("the entry has flags {found:#04x}, which this build does not know: upgrade this node")]
    Flags {
        /// The flags found.
        found: u8,
    },
    /// A body larger than [`BODY_BYTES_MAX`].
    #[error("the entry claims a body of {bytes} bytes; at most {BODY_BYTES_MAX} are allowed")]
    Large {
        /// The length of the body, as the entry's header states it.
        bytes: usize,
    },
}
