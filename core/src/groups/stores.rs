//! The open logs and snapshots of a node's further groups.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::{Arc, Mutex};

use tokio::sync::oneshot;

use crate::format::directory::Directory;
use crate::format::identity::GroupId;
use crate::ports::group_stores::GroupStores;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, lock, try_join_all};
use crate::ports::snapshot_store::SnapshotStore;

pub(super) type Stores = (Arc<dyn LogStore>, Arc<dyn SnapshotStore>);

/// Knows all open stores, so that nothing writes to the data directory after the node has ended.
pub(crate) struct OpenStores {
    stores: Arc<dyn GroupStores>,
    /// `None` after the node has ended. Locked during each call to the disk.
    open: Mutex<Option<BTreeMap<GroupId, Stores>>>,
}

impl OpenStores {
    pub(crate) fn new(stores: Arc<dyn GroupStores>) -> Self {
        OpenStores { stores, open: Mutex::new(Some(BTreeMap::new())) }
    }

    /// Runs a job on a thread that may wait for the disk, unless the node has ended.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&dyn GroupStores, &mut BTreeMap<GroupId, Stores>) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        runtime::blocking(move || match &mut *lock(&this.open) {
            Some(open) => job(&*this.stores, open),
            None => Err(io::Error::other("the node has ended")),
        })
        .await
    }

    pub(super) async fn open(self: &Arc<Self>, group: GroupId) -> io::Result<Stores> {
        self.run(move |stores, open| {
            // The caller of an earlier call may have given up. Its stores are then still open, and unused.
            match open.entry(group) {
                Entry::Occupied(opened) => Ok(opened.get().clone()),
                Entry::Vacant(place) => Ok(place.insert(stores.open(group)?).clone()),
            }
        })
        .await
    }

    /// Closes the stores of a group, so that they can be opened again.
    pub(super) async fn close(self: &Arc<Self>, group: GroupId) -> io::Result<()> {
        self.run(move |_, open| Ok(open.remove(&group).inspect(close))).await.map(drop)
    }

    pub(super) async fn stored(self: &Arc<Self>) -> io::Result<Vec<GroupId>> {
        self.run(|stores, _| stores.stored()).await
    }

    /// Closes and erases groups. Returns when that is durable.
    pub(super) async fn erase(self: &Arc<Self>, groups: Vec<GroupId>) -> io::Result<()> {
        let erase_one = |stores: &dyn GroupStores, open: &mut BTreeMap<GroupId, Stores>, group| {
            open.remove(&group).inspect(close);
            stores.erase_snapshots(group)?;
            let (done, erased) = oneshot::channel();
            // An error means that the node has ended, and no longer waits.
            stores.erase_log(group, Box::new(move |result| _ = done.send(result)));
            Ok(async { erased.await.map_err(io::Error::other)? })
        };
        let erasing = self.run(move |stores, open| {
            groups.into_iter().map(|group| erase_one(stores, open, group)).collect::<io::Result<Vec<_>>>()
        });
        try_join_all(erasing.await?).await.map(drop)
    }

    /// Frees the space that the erased groups of deleted names still take.
    pub(super) async fn release(self: &Arc<Self>, directory: Arc<Directory>) -> io::Result<()> {
        self.run(move |stores, _| stores.release(&|group| directory.deleted_name_of(group).is_some())).await
    }

    /// See [`GroupStores::compact`].
    pub(super) fn compact(&self) {
        self.stores.compact();
    }

    /// See [`GroupStores::open_files`].
    pub(super) fn open_files(&self) -> u64 {
        self.stores.open_files()
    }

    /// Closes all stores for good. May wait for the disk.
    pub(crate) fn close_all(&self) {
        lock(&self.open).take().unwrap_or_default().values().for_each(close);
    }
}

fn close((log, snapshots): &Stores) {
    log.close();
    snapshots.close();
}
