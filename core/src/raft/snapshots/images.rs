//! Keeps the image that a leader has made of its store, so that a broken transfer can resume, and several followers can share it.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};

use crate::ports::runtime::{self, lock};
use crate::ports::snapshot_store::SnapshotFile;
use crate::replica::Replica;

/// An image stays for this many times [`CHECK_INTERVAL`] after a transfer has failed.
const UNUSED_CHECKS: u32 = 60;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
pub(in crate::raft) struct Images(Mutex<Option<Arc<Image>>>);

impl Images {
    /// The checkpoint of the image that is kept.
    pub(in crate::raft) fn checkpoint(&self) -> Option<File> {
        lock(&self.0).as_ref().map(|image| image.checkpoint.clone())
    }

    /// The image for an open checkpoint. It stays for at least as long as the result.
    pub(in crate::raft) fn of(self: &Arc<Self>, replica: Arc<Replica>, checkpoint: File) -> Arc<Image> {
        let mut kept = lock(&self.0);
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
        lock(&self.0).take();
    }

    async fn drop_when_unused(self: Arc<Self>, replica: Arc<Replica>, image: Arc<Image>) {
        let mut unused = 0;
        while Arc::strong_count(&image) > 1 {
            runtime::sleep(CHECK_INTERVAL).await;
            // This task and `self` hold one reference each.
            unused = if Arc::strong_count(&image) > 2 { 0 } else { unused + 1 };
            lock(&self.0).take_if(|kept| {
                Arc::ptr_eq(kept, &image) && (unused > UNUSED_CHECKS || replica.has_stopped())
            });
        }
        // Removing a large file takes time.
        runtime::blocking(|| drop(image)).await;
    }
}
