//! Replaces a damaged store while its replica runs.
//!
//! A store may be ahead of its replica, which then repeats the stored outputs. So the replica keeps its position, its
//! sessions and its log. Its thread only waits, even within an entry, until it has imported another node's image:
//!
//! 1. A query, an export, a sync, the scrub or a command finds damage, and reports it.
//! 2. The replica's thread sends a [`Plea`]. It does so by itself if a command cannot go on, and otherwise on request.
//! 3. The instance's healer borrows an image, and answers the plea with it.
//!
//! Without a healer, damage stops the replica, and its next start replaces the store.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::{mpsc, oneshot};

use super::live::{LiveStore, without_panic};
use super::notes::{Head, damaged, open_state};
use super::opened::Opened;
use crate::ports::room::Purpose;
use crate::ports::runtime::{self, lock};
use crate::ports::snapshot_store::SnapshotFile;
use crate::ports::store_folders::Doubt;

/// The replica's thread looks for the answer to its plea at this interval.
const ANSWER_INTERVAL: Duration = Duration::from_millis(10);

/// What is wrong with an open store.
#[derive(Clone, Debug)]
pub(crate) struct Damage {
    pub(crate) text: String,
    pub(crate) extent: Extent,
}

/// What the damage prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    /// Some reads fail. The replica can go on with the rest of the store.
    Reads,
    /// The store can no longer commit or sync.
    Writes,
}

/// What a store tells its healer.
pub(crate) enum Message {
    Damaged,
    Plea(Plea),
}

/// The replica's thread waits for an image. Dropping this value refuses the plea.
pub(crate) struct Plea {
    pub(crate) wanted: Wanted,
    image: oneshot::Sender<Arc<dyn SnapshotFile>>,
    imported: oneshot::Receiver<io::Result<()>>,
}

impl Plea {
    /// Hands the image to the replica's thread, and waits for the import.
    pub(crate) async fn answer(self, image: Arc<dyn SnapshotFile>) -> io::Result<()> {
        drop(self.image.send(image));
        self.imported.await.map_err(io::Error::other)?
    }
}

/// What a new store must have, so that the replica can continue with it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// The replica has the outputs up to this log index, and must find all later ones in the store.
    pub(crate) applied: u64,
    /// The store must have the records up to this log index.
    pub(crate) index: u64,
    /// The store must have this version of the service.
    pub(crate) version: u32,
}

impl Wanted {
    fn is_met_by(self, head: Head) -> bool {
        head.outputs_after <= self.applied && head.last.index >= self.index && head.version >= self.version
    }
}

impl LiveStore {
    /// From now on, damage goes to the returned channel, and does not stop the replica. Returns `None` on a simulated
    /// disk, where no thread may wait.
    pub(crate) fn appoint_healer(&self) -> Option<mpsc::UnboundedReceiver<Message>> {
        let (sender, messages) = mpsc::unbounded_channel();
        (!self.setting().folders.is_simulated() && self.healer.set(sender).is_ok()).then_some(messages)
    }

    /// The damage of the current store. Never waits.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let opened = self.opened().ok()?;
        lock(&opened.damage).clone()
    }

    /// Reports `error` if it means damage. A read may also fail for lack of file descriptors, or because of its
    /// destination. That concerns only its caller.
    pub(super) fn report(&self, opened: &Opened, error: &io::Error, extent: Extent) {
        let is_current = || self.opened().is_ok_and(|current| current.folder == opened.folder);
        if error.kind() != io::ErrorKind::InvalidData || !is_current() {
            return;
        }
        let Some(healer) = self.healer.get() else {
            if extent == Extent::Writes || !self.setting().folders.is_only_copy(&opened.folder) {
                self.fail(error);
            }
            return;
        };
        if lock(&opened.damage).as_ref().is_some_and(|known| known.extent >= extent) {
            return;
        }
        // A store that can still write gets no mark. It may be the only copy, and must then survive a restart.
        if extent == Extent::Writes
            && let Err(error) =
                self.change(|| self.setting().folders.set_doubt(&opened.folder, Doubt::Unusable))
        {
            tracing::debug!(%error, "cannot mark a store as damaged");
        }
        let mut damage = lock(&opened.damage);
        let damage = damage.get_or_insert_with(|| Damage { text: error.to_string(), extent });
        damage.extent = damage.extent.max(extent);
        drop(healer.send(Message::Damaged));
    }

    /// Stops the replica, because it cannot go on with its store and gets no other.
    pub(crate) fn give_up(&self, damage: Damage) {
        self.fail(&damaged(damage.text));
    }

    /// Checks the next piece of the store. Returns its size, or `None` if the round is over.
    pub(crate) fn scrub(&self) -> io::Result<Option<u64>> {
        let Ok(opened) = self.opened() else { return Ok(None) };
        // Some databases refuse all work once they have met damage.
        if self.setting().folders.is_only_copy(&opened.folder) || lock(&opened.damage).is_some() {
            return Ok(None);
        }
        let position = opened.scrubbed.swap(0, Ordering::Relaxed);
        let next = without_panic(|| opened.store.scrub(position))
            .inspect_err(|error| self.report(&opened, error, Extent::Reads))?;
        opened.scrubbed.store(next.unwrap_or(0), Ordering::Relaxed);
        Ok(next.map(|next| next.saturating_sub(position)))
    }

    /// Called on the replica's thread after a write has failed. Returns whether a new store has taken over.
    pub(super) fn heal_after(&self, error: &io::Error, wanted: Wanted) -> bool {
        let Some(healer) = self.healer.get().filter(|_| error.kind() == io::ErrorKind::InvalidData) else {
            return false;
        };
        if let Ok(opened) = self.opened() {
            self.report(&opened, error, Extent::Writes);
        }
        // The healer decides when to give up. Its end closes the channel.
        while !healer.is_closed() {
            if self.plead(wanted) {
                return true;
            }
        }
        false
    }

    /// Waits for an image, and imports it. Returns whether that has succeeded. Only the replica's thread may call this,
    /// and no transaction may be open.
    pub(crate) fn plead(&self, wanted: Wanted) -> bool {
        let Some(healer) = self.healer.get() else { return false };
        let (image, mut answer) = oneshot::channel();
        let (done, imported) = oneshot::channel();
        drop(healer.send(Message::Plea(Plea { wanted, image, imported })));
        let image = loop {
            match answer.try_recv() {
                Ok(image) => break image,
                Err(TryRecvError::Empty) if !healer.is_closed() => runtime::rest(ANSWER_INTERVAL),
                Err(_) => return false,
            }
        };
        let before = self.opened().map(|opened| opened.folder.clone()).ok();
        let result = self.import(&*image, wanted);
        // The new store counts even if the old one could not be moved aside.
        let is_replaced = self.opened().is_ok_and(|opened| Some(&opened.folder) != before.as_ref());
        drop(done.send(if is_replaced { Ok(()) } else { result }));
        is_replaced
    }

    fn import(&self, image: &dyn SnapshotFile, wanted: Wanted) -> io::Result<()> {
        let mut state = open_state(image, &mut io::sink())?;
        let checkpoint = self.read_checkpoint(&mut state)?;
        if !checkpoint.has_image || !wanted.is_met_by(checkpoint.head) {
            return Err(io::Error::other(format!("it does not continue after record {}", wanted.applied)));
        }
        // The transfer of the image still holds the room for the new store.
        let mut state = self.setting().room.reserve_for(Purpose::Upkeep, 0)?.meter(state);
        // The mark makes the old store move aside, so that it is not deleted.
        self.mark(Doubt::Unusable);
        self.replace_by_image(&mut state, checkpoint.head)
    }
}
