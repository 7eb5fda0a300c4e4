//! What the library writes into a store, and into the snapshot file of a state on disk. Values are in bincode, numbers little-endian.
//!
//! | place | content |
//! |---|---|
//! | the note 2^63 − 1 | a [`Head`], the number of timers that are set aside if there are any, and the CRC-32C of both |
//! | the note with the last log index of a transaction | its [outputs](crate::format::output) without the commands, and their CRC-32C |
//! | the state of a snapshot file | `LBIRDST1`, 4 bytes of length, a [`Checkpoint`], and in an image the export of the store |

use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::untyped::{AnyTransaction, AnyView, Failure};
use crate::format::codec::{Bincode, Codec};
use crate::format::identity::ClusterId;
use crate::ports::snapshot_store::SnapshotFile;
use crate::service::context::Context;
use crate::service::machine::nanos_of;
use crate::service::wakes::counting_failed;

/// The greatest key. So the head shares a page with the newest outputs.
pub(super) const HEAD_KEY: u64 = (1 << 63) - 1;
const MAGIC: [u8; 8] = *b"LBIRDST1";
const CHECKPOINT_BYTES_MAX: u32 = 4 << 10;

pub(super) fn damaged(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}

/// A record. Its log time in nanoseconds tells it from the records of other logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) index: u64,
    pub(super) term: u64,
    pub(super) time: u64,
}

impl Stamp {
    pub(super) fn of(context: &Context) -> Stamp {
        Stamp { index: context.index(), term: context.term(), time: nanos_of(context.time()) }
    }
}

/// How far a store has come.
#[derive(Clone, Copy, Debug, Default, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) last: Stamp,
    /// The last version to which the service has migrated.
    pub(crate) version: u32,
    /// The store has the outputs of all records after this log index.
    pub(crate) outputs_after: u64,
    pub(super) next_wake: Option<u64>,
    /// Only the store's own note has this number. The copies in checkpoints and streams lack it, so it is not compared.
    #[serde(skip)]
    pub(super) failed_timers: u64,
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        let compared = |head: &Head| (head.last, head.version, head.outputs_after, head.next_wake);
        compared(self) == compared(other)
    }
}

impl Head {
    /// Asks the service for its next wake.
    pub(super) fn ask_timers(
        &mut self,
        transaction: &mut dyn AnyTransaction,
        context: &Context,
    ) -> Result<(), Failure> {
        let (next_wake, failed_timers) = counting_failed(|| transaction.next_wake(context));
        (self.next_wake, self.failed_timers) = (next_wake?, failed_timers);
        Ok(())
    }

    pub(crate) fn context(&self, origin: ClusterId) -> Context {
        Context::new(origin, self.last.index, self.last.term, Duration::from_nanos(self.last.time))
            .with_version(self.version)
    }

    pub(super) fn read(view: &dyn AnyView) -> io::Result<Head> {
        let note = read_note(view, HEAD_KEY)?;
        let (_, bytes) = note.ok_or_else(|| damaged("it is empty, or was not written by Lovebird"))?;
        Bincode::decode(&bytes)
            .or_else(|_| Bincode::decode(&bytes).map(|(head, failed_timers)| Head { failed_timers, ..head }))
            .map_err(|_| io::Error::new(io::ErrorKind::Unsupported, "a later release has written it"))
    }

    pub(super) fn write(&self, transaction: &mut dyn AnyTransaction) -> io::Result<()> {
        let encoded = match self.failed_timers {
            0 => Bincode::encode(self),
            count => Bincode::encode(&(self, count)),
        };
        write_note(transaction, HEAD_KEY, encoded.map_err(io::Error::other)?)
    }
}

pub(super) fn write_note(
    transaction: &mut dyn AnyTransaction,
    key: u64,
    mut note: Vec<u8>,
) -> io::Result<()> {
    note.extend(crc32c::crc32c(&note).to_le_bytes());
    transaction.put_note(key, &note)
}

/// The first outputs that end at this log index or later, and the log index at which they end.
pub(super) fn outputs_from(view: &dyn AnyView, index: u64) -> io::Result<Option<(u64, Bytes)>> {
    Ok(read_note(view, index)?.filter(|(key, _)| *key != HEAD_KEY))
}

/// The first note from this key on.
fn read_note(view: &dyn AnyView, key: u64) -> io::Result<Option<(u64, Bytes)>> {
    let Some((key, mut note)) = view.note_from(key)? else { return Ok(None) };
    let checksum = note.split_off(note.len().saturating_sub(4));
    if checksum != crc32c::crc32c(&note).to_le_bytes() {
        return Err(damaged(format!("the library's note {key} does not match its checksum")));
    }
    Ok(Some((key, note.into())))
}

/// Stands in a snapshot file in place of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) format: String,
    /// The log index of the snapshot.
    pub(super) index: u64,
    /// What the store had synced, or what the image has. It may be beyond `index`.
    pub(super) head: Head,
    pub(super) has_image: bool,
}

impl Checkpoint {
    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let bytes = Bincode::encode(self).map_err(io::Error::other)?;
        out.write_all(&[&MAGIC[..], &(bytes.len() as u32).to_le_bytes(), &bytes].concat())
    }

    /// `None` for a state in memory.
    pub(super) fn read(state: &mut dyn Read) -> io::Result<Option<Checkpoint>> {
        let mut next = |length: u32| {
            let mut bytes = Vec::new();
            state.take(length.into()).read_to_end(&mut bytes).map(|_| bytes)
        };
        let Some(&[a, b, c, d]) = next(12)?.strip_prefix(&MAGIC) else { return Ok(None) };
        Ok(Bincode::decode(&next(u32::from_le_bytes([a, b, c, d]).min(CHECKPOINT_BYTES_MAX))?).ok())
    }
}

/// Opens a snapshot file, and passes its sessions to `sessions`.
pub(super) fn open_state(
    file: &dyn SnapshotFile,
    sessions: &mut dyn Write,
) -> io::Result<Box<dyn Read + Send>> {
    let mut content = file.open()?;
    io::copy(&mut content.by_ref().take(file.meta().sessions_bytes), sessions).map(|_| content)
}

/// What a snapshot file has in place of its state.
#[doc(hidden)]
pub enum Contents {
    /// A state in memory.
    State,
    /// Nothing: the file is of no use without its store.
    Checkpoint,
    /// The format of a store, and its export.
    Image(String, Box<dyn Read + Send>),
}

/// Reads the beginning of a file's state.
pub fn contents_of(file: &dyn SnapshotFile) -> io::Result<Contents> {
    let mut state = open_state(file, &mut io::sink())?;
    Ok(match Checkpoint::read(&mut state)? {
        None => Contents::State,
        Some(Checkpoint { has_image: false, .. }) => Contents::Checkpoint,
        Some(Checkpoint { format, .. }) => Contents::Image(format, state),
    })
}

/// The last record whose effect is in a file's state. The store of an image can be ahead of its snapshot.
pub(crate) fn reach_of(file: &dyn SnapshotFile) -> io::Result<u64> {
    let checkpoint = Checkpoint::read(&mut open_state(file, &mut io::sink())?)?;
    let stored = checkpoint.filter(|it| it.has_image).map_or(0, |image| image.head.last.index);
    Ok(stored.max(file.meta().numbering.last_index))
}

/// Writes the content of a snapshot that stands before the first record, for a store of this format.
pub fn write_first_checkpoint(format: String, out: &mut dyn Write) -> io::Result<()> {
    Checkpoint { format, index: 0, head: Head::default(), has_image: false }.write(out)
}
