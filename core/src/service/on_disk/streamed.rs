//! Exports and imports a [streamed image](super::pipe).
//!
//! Its content is the room that it needs (8 bytes), the length of a [`SnapshotMeta`] (4 bytes), that value, and the
//! content of an image's file. The receiver has no such file to import again after a crash, so it keeps this order:
//!
//! | step | after a crash, the next start |
//! |---|---|
//! | 1. Import into an unfinished folder, check the store, and sync it | removes the folder |
//! | 2. Seal the folder | removes it, because its head is not that of the newest checkpoint |
//! | 3. Publish the bare checkpoint | publishes the folder |
//! | 4. Consensus installs the checkpoint, and the replica publishes the folder | continues as usual |
//!
//! Consensus may decline step 4. The folder then stays until the next offer, until the replica's own store has synced as much,
//! or until the replica has imported the image of a newer snapshot.
//!
//! A replica that [heals](super::healing) keeps its position. So it publishes the folder right after step 2, and drops the checkpoint.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes};
use tokio::sync::{mpsc, oneshot};

use super::blocks::Decoder;
use super::deletion::Spending;
use super::live::{LiveStore, Setting, View, without_panic};
use super::notes::{Checkpoint, Head, damaged};
use super::opened::Opened;
use super::pace::Slice;
use super::pipe::{self, Block, GoesOn};
use crate::format::entry::EntryId;
use crate::format::skip::{Verdicts, unseal};
use crate::ports::room::Purpose;
use crate::ports::runtime::{self, Worker, lock};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta, SnapshotWriter, read_sessions_without_keys};
use crate::ports::store_folders::Doubt;
use crate::ports::transport::SnapshotProgress;

const META_BYTES_MAX: u32 = 1 << 20;

/// The parts of an image, whether it is streamed or written to a file.
pub(crate) struct Original {
    pub(crate) meta: SnapshotMeta,
    /// The encoded sessions.
    pub(crate) sessions: Box<dyn Read + Send>,
    pub(crate) view: View,
}

/// A running export. Dropping this value ends it.
pub(crate) struct Outgoing {
    blocks: mpsc::Receiver<Block>,
    failure: oneshot::Receiver<io::Error>,
    block: Bytes,
    has_last_block: bool,
    exported_bytes: u64,
    expected_bytes: u64,
    _worker: Worker,
}

impl Outgoing {
    /// The next bytes for the network. Do not call this again after an error.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        if self.block.is_empty() {
            let Some(Block { bytes, content_bytes }) = self.blocks.recv().await else {
                return Err((&mut self.failure).await.unwrap_or_else(io::Error::other));
            };
            self.block = bytes;
            self.has_last_block = content_bytes == 0;
            self.exported_bytes += content_bytes as u64;
        }
        Ok(self.block.split_to(bytes_max.min(self.block.len())))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_last_block && self.block.is_empty()
    }

    pub(crate) fn progress(&self) -> SnapshotProgress {
        let sent = self.exported_bytes;
        SnapshotProgress {
            sent,
            length: if self.has_last_block { sent } else { sent.max(self.expected_bytes) },
        }
    }
}

/// The unfinished folder of a streamed image. A replica has at most one.
pub(super) struct Incoming {
    folder: PathBuf,
    /// Set once the next start may find this checkpoint, and need the folder.
    checkpoint: Option<Checkpoint>,
}

/// Removes an [`Incoming`] folder when it is dropped, unless a checkpoint needs it.
struct Claim {
    live: Arc<LiveStore>,
    folder: PathBuf,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.live
            .discard_incoming(|incoming| incoming.folder == self.folder && incoming.checkpoint.is_none());
    }
}

/// A store after step 2. Dropping this value undoes the import, and waits for the disk.
pub(crate) struct Imported {
    claim: Claim,
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    file: Box<dyn SnapshotWriter>,
}

impl Imported {
    /// The log index of the checkpoint.
    pub(crate) fn index(&self) -> u64 {
        self.checkpoint.index
    }

    /// The last record whose effect is in the store.
    pub(crate) fn reach(&self) -> u64 {
        self.checkpoint.head.last.index
    }

    /// Reads the skips that the store reflects. Call this at most once.
    pub(crate) fn read_verdicts(&mut self) -> io::Result<Verdicts> {
        let mut content = self.file.read_back()?;
        let sealed = read_sessions_without_keys(&self.meta, &mut *content)?.skips;
        if sealed.is_empty() { Ok(Verdicts::new()) } else { unseal(&sealed) }
    }

    /// Like [`LiveStore::heal`].
    pub(crate) fn heal(self, index: u64, version: u32) -> io::Result<()> {
        let Claim { live, folder } = &self.claim;
        live.heal_by(self.checkpoint.head, index, version, || {
            live.change(|| {
                let mut incoming = lock(&live.incoming);
                live.publish(folder)?;
                *incoming = None;
                live.setting().folders.tidy()
            })
        })
    }

    /// Step 3.
    pub(crate) fn publish_checkpoint(self) -> io::Result<Arc<dyn SnapshotFile>> {
        let Imported { claim, checkpoint, meta, file } = self;
        let last = meta.last_entry();
        let live = &claim.live;
        lock(&live.incoming).as_mut().expect("the folder is claimed").checkpoint = Some(checkpoint);
        file.finish().inspect_err(|_| {
            // Even a publication that fails may leave the file under its final name. The folder must then stay.
            let found = live.setting().snapshots.open_from_disk(last);
            if found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                live.discard_incoming(|incoming| incoming.folder == claim.folder);
            }
        })
    }
}

impl LiveStore {
    /// The newest checkpoint, if a store waits for step 4.
    pub(crate) fn uninstalled_checkpoint(&self) -> Option<Arc<dyn SnapshotFile>> {
        let index = lock(&self.incoming).as_ref()?.checkpoint.as_ref()?.index;
        self.setting().snapshots.latest().ok()?.filter(|newest| newest.meta().numbering.last_index == index)
    }

    /// Begins to export the image for one of this replica's checkpoints. A patient export waits for a slow receiver, for
    /// as long as this disk has room for the store to grow behind its view.
    pub(crate) async fn export_stream(
        self: &Arc<Self>,
        original: Original,
        is_patient: bool,
    ) -> io::Result<Outgoing> {
        let Original { meta, mut sessions, view } = original;
        let live = self.clone();
        let expected_bytes = runtime::blocking(move || live.copy_bytes()).await;
        let (queue, blocks) = pipe::queue();
        let (fail, failure) = oneshot::channel();
        let live = self.clone();
        let export = move || {
            let first = live.head();
            let is_written = || !is_patient && live.head() != first;
            let mut out = pipe::Writer::new(queue, &live.setting().load, &is_written);
            write_preamble(expected_bytes, &meta, &mut out)?;
            io::copy(&mut sessions, &mut out)?;
            view.write_unchecked_image(meta.numbering.last_index, &mut out)?;
            out.finish()
        };
        let worker = Worker::try_start("lovebird-snapshot")?;
        worker.submit(move || export().unwrap_or_else(|error| drop(fail.send(error))));
        Ok(Outgoing {
            blocks,
            failure,
            block: Bytes::new(),
            has_last_block: false,
            exported_bytes: 0,
            expected_bytes,
            _worker: worker,
        })
    }

    /// Steps 1 and 2, for an image whose checkpoint ends with the entry `last`. An error does not harm the replica.
    /// A replica that heals passes the record that it has `reached`, because the image must continue there.
    pub(crate) fn import_stream(
        self: &Arc<Self>,
        last: EntryId,
        reached: Option<u64>,
        chunks: mpsc::Receiver<Bytes>,
        is_wanted: GoesOn<'_>,
    ) -> io::Result<Imported> {
        let Setting { snapshots, room, load, .. } = self.setting();
        let goes_on = || self.check_open().and_then(|()| is_wanted());
        let mut content = Decoder::new(pipe::Reader::new(chunks, load, &goes_on));
        let (expected_bytes, meta) = read_preamble(&mut content)?;
        let mut file = snapshots.create(&meta)?;
        io::copy(&mut content.by_ref().take(meta.sessions_bytes), &mut file)?;
        let checkpoint = Checkpoint { has_image: false, ..self.read_checkpoint(&mut content)? };
        let Checkpoint { index, head, .. } = checkpoint;
        let is_continued = (head.outputs_after..=head.last.index).contains(&index);
        if meta.last_entry() != last || meta.numbering.last_index != index || !is_continued {
            return Err(damaged("the image is not the offered one"));
        }
        if let Some(reached) = reached.filter(|reached| *reached < head.outputs_after) {
            return Err(io::Error::other(format!("its store does not continue after record {reached}")));
        }
        checkpoint.write(&mut file)?;

        // This transfer has superseded any other, but that one may still be ending.
        while runtime::jobs_run_beside_tasks()
            && lock(&self.incoming).as_ref().is_some_and(|other| other.checkpoint.is_none())
        {
            goes_on()?;
            runtime::rest(pipe::POLL_INTERVAL);
        }
        // The part of a file that has not arrived may take the very room that this store needs.
        snapshots.discard_interrupted();
        let reserved = room.reserve_for(Purpose::Upkeep, expected_bytes);
        self.lacking_bytes.store(if reserved.is_ok() { 0 } else { expected_bytes }, Ordering::SeqCst);
        let mut image = reserved?.meter(Spending(content, self));
        let claim = Claim { live: self.clone(), folder: self.change(|| self.begin_incoming())? };
        self.change(|| self.fill_incoming(&claim.folder, &mut image, head, &goes_on))?;
        Ok(Imported { claim, checkpoint, meta, file })
    }

    fn begin_incoming(&self) -> io::Result<PathBuf> {
        let mut incoming = lock(&self.incoming);
        if incoming.is_some() {
            return Err(io::Error::other("an earlier image is not installed yet"));
        }
        let folder = self.setting().folders.begin()?;
        *incoming = Some(Incoming { folder: folder.clone(), checkpoint: None });
        Ok(folder)
    }

    fn fill_incoming(
        &self,
        folder: &Path,
        image: &mut dyn Read,
        head: Head,
        goes_on: GoesOn<'_>,
    ) -> io::Result<()> {
        let Setting { folders, load, .. } = self.setting();
        let new = Opened::new(&self.service, folders.clone(), folder.to_owned(), Some(&mut *image))?;
        // Only the last block says that the export has met no damage.
        io::copy(image, &mut io::sink())?;
        if Head::read(&*new.store.view()?)? != head {
            return Err(damaged("the image does not match its checkpoint"));
        }
        let mut slice = Slice::begin(load);
        new.store.check_import(&mut || {
            slice.rest();
            goes_on()
        })?;
        new.sync()?;
        drop(new);
        folders.seal(folder, self.service.format)?;
        goes_on()
    }

    /// Step 4. Does nothing for a checkpoint that has not come with a streamed image.
    pub(super) fn adopt_incoming(&self, restored: &Checkpoint) -> io::Result<()> {
        self.change(|| {
            let mut incoming = lock(&self.incoming);
            let Some(found) = incoming.as_ref().filter(|found| found.checkpoint.as_ref() == Some(restored))
            else {
                return Ok(());
            };
            crate::sometimes!("a replica takes over the store of a streamed image");
            self.publish(&found.folder)?;
            *incoming = None;
            self.setting().folders.tidy()
        })
    }

    /// Called at the start, to make up for step 4.
    pub(super) fn adopt_sealed(&self, newest: &Checkpoint) -> io::Result<()> {
        let folders = &self.setting().folders;
        for folder in folders.sealed()? {
            let read_head = || {
                let opened = Opened::new(&self.service, folders.clone(), folder.clone(), None)?;
                Head::read(&*opened.store.view()?)
            };
            match without_panic(read_head) {
                Ok(head) if head == newest.head => {
                    return folders.publish(&folder, self.service.format).map(drop);
                }
                Ok(_) => {}
                // It may have been the right one. With the mark, it moves aside.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    folders.set_doubt(&folder, Doubt::Unusable)?
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Called when the replica's own store has synced for a checkpoint.
    pub(super) fn discard_overtaken(&self, own: &Checkpoint) {
        let is_overtaken =
            |other: &Checkpoint| own.index > other.head.last.index && own.head.version >= other.head.version;
        self.discard_incoming(|incoming| incoming.checkpoint.as_ref().is_some_and(is_overtaken));
    }

    /// Called when the replica has imported the image in a snapshot. A start imports that image again, unless another
    /// snapshot is newer. So no start needs the store of an older checkpoint.
    pub(super) fn discard_older(&self, imported: &Checkpoint) {
        let is_newest = |file: Arc<dyn SnapshotFile>| file.meta().numbering.last_index == imported.index;
        self.discard_incoming(|incoming| {
            let is_needless = incoming.checkpoint.as_ref().is_some_and(|other| other.index < imported.index)
                && self.setting().snapshots.latest().is_ok_and(|newest| newest.is_some_and(is_newest));
            crate::sometimes!(is_needless, "a newer image makes the store of a declined one needless");
            is_needless
        });
    }

    fn discard_incoming(&self, is_needless: impl FnOnce(&mut Incoming) -> bool) {
        let discard = || {
            let mut incoming = lock(&self.incoming);
            let Some(found) = incoming.take_if(is_needless) else { return Ok(()) };
            self.setting().folders.discard(&found.folder)?;
            if let Some(earmark) = &mut *lock(&self.earmark) {
                earmark.renew();
            }
            Ok(())
        };
        if let Err(error) = self.change(discard) {
            tracing::debug!(%error, "an unfinished store may stay until the next start");
        }
    }

    /// Removes the folders that neither the replica nor a streamed image needs.
    pub(super) fn tidy(&self) -> io::Result<()> {
        let folders = &self.setting().folders;
        match &*lock(&self.incoming) {
            Some(incoming) => folders.tidy_except(&incoming.folder),
            None => folders.tidy(),
        }
    }
}

fn write_preamble(expected_bytes: u64, meta: &SnapshotMeta, out: &mut dyn Write) -> io::Result<()> {
    let meta = meta.encode().map_err(io::Error::other)?;
    out.write_all(&[&expected_bytes.to_le_bytes()[..], &(meta.len() as u32).to_le_bytes(), &meta].concat())
}

fn read_preamble(content: &mut dyn Read) -> io::Result<(u64, SnapshotMeta)> {
    let mut lengths = [0; 12];
    content.read_exact(&mut lengths)?;
    let mut lengths = &lengths[..];
    let expected_bytes = lengths.get_u64_le();
    let mut meta = vec![0; lengths.get_u32_le().min(META_BYTES_MAX) as usize];
    content.read_exact(&mut meta)?;
    Ok((expected_bytes, SnapshotMeta::decode(&meta).map_err(io::Error::other)?))
}
