//! The interface to snapshot files, which a snapshot store implements.
//!
//! A snapshot file holds a [`SnapshotMeta`], then the sessions (if there ever were any), then the state as the user's state machine wrote
//! it. A finished file never changes. Nodes send each other the raw bytes of the file. So a transfer can resume, and the receiver verifies
//! the whole file before it replaces anything.
//!
//! All methods may wait for the disk. Call them only on threads that may block.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::format::codec::{Bincode, Codec, CodecError};
use crate::format::entry::EntryId;
use crate::format::fence::FenceState;
use crate::format::identity::{ClusterId, GroupId, Membership};
use crate::format::restored;
use crate::format::versions::{VersionEntry, Versions};
use crate::planted::{self, Bug};
use crate::ports::past::Base;
use crate::ports::store_folders::StoreFolders;
use crate::session::SessionTable;

/// Whether to compress the chunks of new snapshot files. A node can read all existing files with either setting.
///
/// The default is [`Compression::Lz4`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compression {
    /// Chunks are stored uncompressed. Every version of this library can read such files.
    Off,
    /// Chunks are compressed with LZ4 if that makes them smaller.
    #[default]
    Lz4,
}

/// Everything that a replica needs to continue from a snapshot, except the user's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The cluster in which the snapshot was taken. This field is only information for people. No code compares it, because a rescued
    /// cluster has a new id and keeps its old snapshots.
    pub cluster: ClusterId,
    /// The group.
    pub group: GroupId,
    /// Term and raft index of the last applied entry.
    pub last: (u64, u64),
    /// The numbering after the last applied entry: log index, log time, and the fence.
    pub numbering: FenceState,
    /// Term and raft index of the entry that set the membership; `None` if there is no such entry.
    pub membership_at: Option<(u64, u64)>,
    /// The members.
    pub membership: Membership,
    /// Length of the encoded sessions in bytes. The sessions come before the user's state. The length is 0 if there never was a session.
    pub sessions_bytes: u64,
    /// The content of the last version entry.
    pub version_entry: VersionEntry,
}

/// The fields that every snapshot has. In the encoding, four more fields follow: [`SnapshotMeta::sessions_bytes`],
/// [`SnapshotMeta::version_entry`], [`Membership::replaces`] and [`VersionEntry::hold`]. Empty fields at the end are left out. So older
/// builds can read a snapshot as long as the fields that they do not know are empty.
#[derive(Serialize, Deserialize)]
struct RequiredFields {
    cluster: ClusterId,
    group: GroupId,
    last: (u64, u64),
    numbering: FenceState,
    membership_at: Option<(u64, u64)>,
    membership: Membership,
}

impl SnapshotMeta {
    /// Encodes the metadata in bincode 2.
    pub fn encode(&self) -> Result<Vec<u8>, CodecError> {
        let SnapshotMeta { cluster, group, last, numbering, membership_at, .. } = *self;
        let membership = self.membership.clone();
        let mut bytes =
            Bincode::encode(&RequiredFields { cluster, group, last, numbering, membership_at, membership })?;
        let replaces = &self.membership.replaces;
        let hold = self.version_entry.hold;
        let has_replaces = !replaces.is_empty() || hold.is_some();
        let has_version = self.version_entry != VersionEntry::default() || has_replaces;
        if self.sessions_bytes > 0 || has_version {
            bytes.extend(Bincode::encode(&self.sessions_bytes)?);
        }
        if has_version {
            bytes.extend(Bincode::encode(&self.version_entry)?);
        }
        if has_replaces {
            bytes.extend(Bincode::encode(replaces)?);
        }
        if let Some(hold) = hold {
            bytes.extend(Bincode::encode(&hold)?);
        }
        if numbering.token.is_restored() {
            bytes.push(restored::MARK);
        }
        Ok(bytes)
    }

    /// Decodes the result of [`SnapshotMeta::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        restored::decode_marked(bytes, Self::decode_fields)
    }

    fn decode_fields(bytes: &[u8]) -> Result<Self, CodecError> {
        // Tries the longest form first. Each attempt fails if bytes are missing or left over.
        let (beginning, (sessions_bytes, version_entry, replaces)) = Bincode::decode(bytes)
            .map(|(b, (s, v, r, hold))| (b, (s, VersionEntry { hold: Some(hold), ..v }, r)))
            .or_else(|_| Bincode::decode(bytes))
            .or_else(|_| Bincode::decode(bytes).map(|(b, (s, v))| (b, (s, v, BTreeMap::new()))))
            .or_else(|_| Bincode::decode(bytes).map(|(b, s)| (b, (s, Default::default(), BTreeMap::new()))))
            .or_else(|_| Bincode::decode(bytes).map(|b| (b, Default::default())))?;
        let RequiredFields { cluster, group, last, numbering, membership_at, membership } = beginning;
        let membership = Membership { replaces, ..membership };
        Ok(SnapshotMeta {
            cluster,
            group,
            last,
            numbering,
            membership_at,
            membership,
            sessions_bytes,
            version_entry,
        })
    }

    /// The version of the service that was in force when the state was captured.
    pub fn service_version(&self) -> u32 {
        self.version_entry.versions.service
    }

    /// The last applied entry.
    pub fn last_entry(&self) -> EntryId {
        EntryId::new(self.last.0, self.last.1)
    }
}

/// Writes the sessions piece by piece, and returns their length.
pub(crate) fn write_sessions(
    meta: &SnapshotMeta,
    table: &SessionTable,
    out: &mut dyn Write,
) -> io::Result<u64> {
    let mut buffer = io::BufWriter::new(Counted { out, bytes: 0 });
    table.write(meta.version_entry.versions, &mut buffer)?;
    // A flush would sync the file.
    Ok(buffer.into_inner().map_err(io::IntoInnerError::into_error)?.bytes)
}

struct Counted<'a> {
    out: &'a mut dyn Write,
    bytes: u64,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Reads the sessions of a snapshot. After this call, the next bytes of `input` are the user's state.
pub(crate) fn read_sessions(meta: &SnapshotMeta, input: &mut dyn Read) -> io::Result<SessionTable> {
    let table = read_whole(meta, input, SessionTable::read)?;
    Ok(if planted::is(Bug::DropSessionsAtRestore) { SessionTable::default() } else { table })
}

/// Like [`read_sessions`], but only checks the plain and timed keys, and leaves them out.
pub(crate) fn read_sessions_without_keys(
    meta: &SnapshotMeta,
    input: &mut dyn Read,
) -> io::Result<SessionTable> {
    read_whole(meta, input, SessionTable::read_without_keys)
}

fn read_whole(
    meta: &SnapshotMeta,
    input: &mut dyn Read,
    read: fn(Versions, &mut dyn Read) -> io::Result<SessionTable>,
) -> io::Result<SessionTable> {
    if meta.sessions_bytes == 0 {
        return Ok(SessionTable::default());
    }
    let mut input = input.take(meta.sessions_bytes);
    let table = read(meta.version_entry.versions, &mut input)?;
    match input.limit() {
        0 => Ok(table),
        left => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("the last {left} bytes of the snapshot's sessions are missing"),
        )),
    }
}

/// Identifies the content of a finished file. An interrupted transfer resumes only if the id is the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SnapshotId {
    /// The last applied entry.
    pub last: EntryId,
    /// Length of the file in bytes.
    pub length: u64,
    /// Checksum of the whole file, from its footer.
    pub checksum: u32,
}

/// Stores the snapshots of a group.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Begins to write a snapshot. It becomes visible at [`SnapshotWriter::finish`].
    fn create(&self, meta: &SnapshotMeta) -> io::Result<Box<dyn SnapshotWriter>>;

    /// Begins to receive the file `id` from another node, or resumes an interrupted transfer. Deletes partly received data of other files.
    fn receive(&self, id: SnapshotId) -> io::Result<Box<dyn SnapshotReceiver>>;

    /// Deletes the partly received data of an interrupted transfer.
    #[doc(hidden)]
    fn discard_interrupted(&self) {}

    /// Returns the newest finished snapshot.
    fn latest(&self) -> io::Result<Option<Arc<dyn SnapshotFile>>>;

    /// Describes all finished snapshots, oldest first. Never waits for the disk.
    fn list(&self) -> Vec<Base>;

    /// Opens the finished snapshot that ends with the entry `last`. Fails with `NotFound` if there is none.
    fn open(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>>;

    /// Like [`SnapshotStore::open`], but uses no open file and no cache. So the caller sees what the next start would see.
    fn open_from_disk(&self, last: EntryId) -> io::Result<Arc<dyn SnapshotFile>> {
        self.open(last)
    }

    /// Keeps all snapshots whose last entry has at least this raft index, beside the newest two. Deletes the others. A store that was just
    /// opened keeps only the newest two, but deletes nothing before this call or its next snapshot.
    fn keep_from(&self, raft_index: u64);

    /// Deletes the snapshot that ends with the entry `last`, unless it is one of the newest two. The node calls this for a snapshot that
    /// is not worth its space. A store may ignore the call, and does so by default.
    fn discard(&self, _last: EntryId) {}

    /// Takes the snapshot that ends with the entry `last` out of the store, even the newest one, and keeps its file elsewhere.
    ///
    /// # Errors
    /// `Unsupported` by default. A node cannot repair such a store.
    fn set_aside(&self, _last: EntryId) -> io::Result<()> {
        Err(io::Error::new(io::ErrorKind::Unsupported, "this store cannot set snapshots aside"))
    }

    /// The folders for the group's state on disk. Without them, the node refuses such a service.
    #[doc(hidden)]
    fn store_folders(&self) -> Option<Arc<dyn StoreFolders>> {
        None
    }

    /// Closes the store. After this call nothing changes on the disk. If a snapshot is being written or received, its next step fails, and
    /// the store removes the unfinished file. This call waits for a step in progress, but never for the user's code. Open files stay
    /// readable.
    ///
    /// A node calls this when it ends. Every other method fails from then on.
    fn close(&self);
}

/// Writes the user's state into a snapshot. If the writer is dropped before `finish`, no snapshot is created.
pub trait SnapshotWriter: Write + Send {
    /// Ends the content. Returns a reader, so that the caller can read the content before the snapshot is visible. Nothing can be written
    /// after this call.
    fn read_back(&mut self) -> io::Result<Box<dyn Read + Send>>;

    /// Makes the snapshot durable and visible. Then deletes all snapshots except the newest two, and those of [`SnapshotStore::keep_from`].
    fn finish(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>>;

    /// Ends the file without making it visible. It is removed when the result is dropped.
    #[doc(hidden)]
    fn finish_unlisted(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Receives the raw bytes of a file from another node.
pub trait SnapshotReceiver: Send {
    /// Number of bytes that have been received, from the start of the file. The transfer continues at this offset.
    fn offset(&self) -> u64;

    /// Appends bytes at [`SnapshotReceiver::offset`].
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Verifies the whole file, and opens it without making it visible. So the caller can check the content before it calls
    /// [`SnapshotReceiver::finish`].
    ///
    /// # Errors
    /// The same as for [`SnapshotReceiver::finish`].
    fn read_back(&mut self) -> io::Result<Arc<dyn SnapshotFile>>;

    /// Drops the received bytes, so that they take no room until a later transfer.
    #[doc(hidden)]
    fn discard(&mut self) {}

    /// Verifies the whole file, then makes it durable and visible.
    ///
    /// # Errors
    /// Returns `InvalidData` if the file differs from the sender's file. Returns `Unsupported` if the sender writes a newer format. In both
    /// cases the received bytes are dropped.
    fn finish(self: Box<Self>) -> io::Result<Arc<dyn SnapshotFile>>;
}

/// One finished snapshot file. It stays readable as long as this value exists.
pub trait SnapshotFile: Send + Sync + 'static {
    /// The [`SnapshotMeta`] at the beginning of the file.
    fn meta(&self) -> &SnapshotMeta;

    /// The id of the file's content.
    fn id(&self) -> SnapshotId;

    /// Size of the sessions and the state, without compression.
    fn content_bytes(&self) -> u64;

    /// Reads up to `bytes` raw bytes from `offset`. Returns fewer bytes only at the end of the file.
    fn read_raw(&self, offset: u64, bytes: usize) -> io::Result<Bytes>;

    /// Opens the content for reading: the sessions, then the user's state. If the content is damaged, reading fails with `InvalidData` at
    /// the first byte that cannot be verified.
    fn open(&self) -> io::Result<Box<dyn Read + Send>>;
}
