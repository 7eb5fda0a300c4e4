//! Keeps the image that a leader has made of its store, so that a broken transfer can resume, and several followers can share it.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use crate::format::entry::EntryId;
use crate::format::identity::RaftId;
use crate::ports::runtime::{self, lock};
use crate::ports::snapshot_store::SnapshotFile;
use crate::replica::Replica;

/// An image stays for this many times [`CHECK_INTERVAL`] after a transfer has failed.
const UNUSED_CHECKS: u32 = 60;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An offer with this length announces a [streamed image](crate::service::on_disk::streamed).
pub(in crate::raft) const STREAMED: u64 = u64::MAX;

/// A term of this leader, and the last entry that a follower has acknowledged in it.
type Reached = (u64, Option<EntryId>);

type File = Arc<dyn SnapshotFile>;

/// An image that may still be in the making.
pub(in crate::raft) struct Image {
    checkpoint: File,
    file: Shared<BoxFuture<'static, Result<File, Arc<io::Error>>>>,
}

impl Image {
    pub(in crate::raft) async fn file(&self) -> Result<File, Arc<io::Error>> {
        self.file.clone().await
    }
}

/// The image of one group.
#[derive(Default)]
pub(in crate::raft) struct Images {
    kept: Mutex<Option<Arc<Image>>>,
    /// The followers whose streamed image has failed, with what each had acknowledged by then.
    failed_streams: Mutex<Vec<(RaftId, Reached)>>,
    /// The followers whose last transfer has failed for lack of room, on either side.
    lacking_room: Mutex<Vec<RaftId>>,
}

impl Images {
    /// Whether a stream has failed, and the follower has come no further since then.
    pub(in crate::raft) fn needs_file(&self, follower: RaftId, reached: Reached) -> bool {
        lock(&self.failed_streams).contains(&(follower, reached))
    }

    pub(in crate::raft) fn note_failed_stream(&self, follower: RaftId, reached: Reached) {
        let mut failed = lock(&self.failed_streams);
        failed.retain(|(other, _)| other.node != follower.node);
        failed.push((follower, reached));
    }

    pub(in crate::raft) fn note_lack_of_room(&self, follower: RaftId) {
        let mut lacking = lock(&self.lacking_room);
        lacking.retain(|other| other.node != follower.node);
        lacking.push(follower);
    }

    /// Whether the last transfer has lacked room. This holds for one attempt, because an operator may make room.
    pub(in crate::raft) fn take_lack_of_room(&self, follower: RaftId) -> bool {
        let mut lacking = lock(&self.lacking_room);
        let count = lacking.len();
        lacking.retain(|other| *other != follower);
        lacking.len() < count
    }

    /// The checkpoint of the image that is kept.
    pub(in crate::raft) fn checkpoint(&self) -> Option<File> {
        lock(&self.kept).as_ref().map(|image| image.checkpoint.clone())
    }

    /// The image for an open checkpoint. It stays for at least as long as the result.
    pub(in crate::raft) fn of(self: &Arc<Self>, replica: Arc<Replica>, checkpoint: File) -> Arc<Image> {
        let mut kept = lock(&self.kept);
        if let Some(image) = kept.clone().filter(|image| image.checkpoint.id().last == checkpoint.id().last) {
            return image;
        }
        let (source, making) = (checkpoint.clone(), replica.clone());
        let file = async move { making.complete(source).await.map_err(Arc::new) }.boxed().shared();
        let image = kept.insert(Arc::new(Image { checkpoint, file })).clone();
        runtime::spawn(self.clone().drop_when_unused(replica, image.clone()));
        image
    }

    /// Makes later transfers use a new image.
    pub(in crate::raft) fn forget(&self) {
        lock(&self.kept).take();
    }

    async fn drop_when_unused(self: Arc<Self>, replica: Arc<Replica>, image: Arc<Image>) {
        let mut unused = 0;
        while Arc::strong_count(&image) > 1 {
            runtime::sleep(CHECK_INTERVAL).await;
            // This task and `self` hold one reference each.
            unused = if Arc::strong_count(&image) > 2 { 0 } else { unused + 1 };
            lock(&self.kept).take_if(|kept| {
                Arc::ptr_eq(kept, &image) && (unused > UNUSED_CHECKS || replica.has_stopped())
            });
        }
        // Removing a large file takes time.
        runtime::blocking(|| drop(image)).await;
    }
}
