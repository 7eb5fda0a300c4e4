//! The marks by which a restored log tells the entries of the old cluster from its own. **This is a data format.**
//!
//! A restored cluster may have another seed for its random numbers. But it applies the entries of its backup again, and they must have their
//! old effects, also on a node that joins later. So an import writes the old seed into their [tokens](super::fence). Every entry and every
//! snapshot has a token, so the seed reaches each replica and each replay. The barrier of the first new leader ends it.
//!
//! | field of the token | of a leader | restored |
//! |---|---|---|
//! | `node` | its id, from 1 | 0 |
//! | `incarnation` | that of its directory | the old seed |
//! | `counter` | a number | the digest of the old token, from which sessions get their ids |
//!
//! Older builds would apply such entries with the wrong seed. They begin at a snapshot or at a version entry, so both end with a byte
//! that those builds cannot decode.

use std::hash::Hasher;

use super::codec::CodecError;
use super::entry::{Entry, EntryKind, Header};
use super::fence::Token;
use super::identity::ClusterId;
use super::versions::{FORK_VERSION, VersionEntry};
use crate::planted::{self, Bug};

/// No value of bincode begins with this byte.
pub(crate) const MARK: u8 = 0xff;

impl Token {
    /// Whether an import has brought this token from an earlier cluster.
    #[doc(hidden)]
    pub fn is_restored(&self) -> bool {
        self.node == 0 && !self.is_none()
    }

    /// This token after an import from a group with this seed. A token of an earlier import keeps its own seed.
    #[doc(hidden)]
    pub fn restored(self, seed: ClusterId) -> Token {
        if self.node == 0 { self } else { Token { node: 0, incarnation: seed.0, counter: self.digest() } }
    }

    /// The seed of the records with this token, under this version of the library's rules. `origin` is the seed of the group
    /// in the present cluster. That one can repeat after a fork, but a token cannot.
    pub(crate) fn seed(&self, origin: ClusterId, library: u32) -> ClusterId {
        let is_old = self.is_restored() && !planted::is(Bug::NewSeedForRestoredRecords);
        let of_cluster = if is_old { self.incarnation } else { origin.0 };
        let of_leader = if library >= FORK_VERSION { self.digest() } else { 0 };
        ClusterId(of_cluster ^ of_leader)
    }

    /// A hash that an import does not change.
    pub(crate) fn digest(&self) -> u64 {
        if self.is_restored() {
            return self.counter;
        }
        let mut hash = fnv::FnvHasher::default();
        for part in [self.node, self.incarnation, self.counter] {
            hash.write(&part.to_le_bytes());
        }
        hash.finish()
    }
}

/// Marks an entry from a group with this seed.
pub fn mark(mut entry: Entry, seed: ClusterId) -> Result<Entry, CodecError> {
    entry.header.fence.token = entry.header.fence.token.restored(seed);
    if entry.header.kind != EntryKind::Version {
        return Ok(entry);
    }
    let mut body = VersionEntry::decode(&entry.body)?.encode();
    body.push(MARK);
    Ok(with_body(entry.header, body.into()))
}

/// An entry with this header, whose length and checksum fit `body`.
pub fn with_body(header: Header, body: bytes::Bytes) -> Entry {
    let mut entry = Entry::new(header.kind, body);
    let Header { body_bytes, body_crc, .. } = entry.header;
    entry.header = Header { body_bytes, body_crc, ..header };
    entry
}

/// Decodes bytes that may end with the [`MARK`].
pub(crate) fn decode_marked<T>(
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, CodecError>,
) -> Result<T, CodecError> {
    decode(bytes).or_else(|error| bytes.strip_suffix(&[MARK]).map_or(Err(error), decode))
}
