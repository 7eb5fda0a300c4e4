//! The [`Metadata`] of a running node. Reads come from memory, and changes are durable.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::format::identity::RaftId;
use crate::planted::{self, Bug};
use crate::ports::metadata_store::{Metadata, MetadataStore, Registrations, Run};
use crate::ports::runtime;
use crate::ports::runtime::lock;
use crate::replica::guard::Book;

/// The metadata of this node. All parts of the node share it.
pub(crate) struct NodeMetadata {
    store: Arc<dyn MetadataStore>,
    current: Mutex<Metadata>,
    /// What the node knows about records that cannot be applied.
    pub(crate) book: Arc<Book>,
    /// Whether the node may still change its metadata. Locked during each change.
    is_open: Mutex<bool>,
    /// Whether the last save has failed. The file may then be intact, and newer than the memory.
    has_failed_save: AtomicBool,
}

impl NodeMetadata {
    /// Creates empty metadata. Call [`NodeMetadata::load`] next.
    pub(crate) fn new(store: Arc<dyn MetadataStore>) -> Self {
        NodeMetadata {
            store,
            current: Mutex::default(),
            book: Arc::default(),
            is_open: Mutex::new(true),
            has_failed_save: AtomicBool::new(false),
        }
    }

    /// Loads the metadata from the store.
    pub(crate) async fn load(&self) -> io::Result<()> {
        let store = self.store.clone();
        let book = self.book.clone();
        let load = move || {
            store.skip_files().map_or(Ok(()), |files| book.load(files))?;
            store.load()
        };
        let loaded = runtime::blocking(load).await?;
        *self.get() = loaded;
        Ok(())
    }

    /// The last saved metadata.
    pub(crate) fn get(&self) -> MutexGuard<'_, Metadata> {
        lock(&self.current)
    }

    /// Whether `peer` runs on an older copy of its data directory. `runs` is the list of runs in the peer's current directory. In an older
    /// copy, this list lacks the run that this node saw last.
    pub(crate) fn is_older_copy(&self, peer: RaftId, runs: &[Run]) -> bool {
        self.get().is_older_copy(peer, runs) && !planted::is(Bug::TrustOlderCopies)
    }

    /// Changes the metadata. Returns once the change is durable. If the function `change` leaves the metadata as it was, this method writes
    /// nothing.
    pub(crate) async fn change<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Metadata) -> T + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        // This job runs to its end even if the caller is dropped. So the metadata in memory and the metadata in the store stay equal.
        runtime::blocking(move || {
            let is_open = lock(&this.is_open);
            let mut next = this.get().clone();
            let result = change(&mut next);
            if next != *this.get() {
                if !*is_open {
                    return Err(io::Error::other("the node has ended"));
                }
                let saved = this.store.save(&next);
                this.has_failed_save.store(saved.is_err(), Ordering::Relaxed);
                saved?;
                *this.get() = next;
            }
            Ok(result)
        })
        .await
    }

    /// Saves the metadata again if the store no longer has it. Returns whether the cause was damage.
    pub(crate) async fn mend(self: &Arc<Self>) -> io::Result<bool> {
        let this = self.clone();
        runtime::blocking(move || {
            let (is_open, current) = (lock(&this.is_open), this.get().clone());
            if !*is_open {
                return Ok(false);
            }
            let stored = this.store.load().ok();
            let differs = stored.as_ref() != Some(&current);
            if differs {
                this.store.save(&current)?;
            }
            let is_explained = this.has_failed_save.swap(false, Ordering::Relaxed) && stored.is_some();
            Ok(this.book.mend()? || (differs && !is_explained))
        })
        .await
    }

    pub(crate) async fn load_registrations(&self) -> io::Result<Registrations> {
        let store = self.store.clone();
        runtime::blocking(move || store.load_registrations()).await
    }

    /// Blocks until the registrations are on disk.
    pub(crate) fn save_registrations(&self, registrations: &Registrations) -> io::Result<()> {
        let is_open = lock(&self.is_open);
        if *is_open {
            self.store.save_registrations(registrations)
        } else {
            Err(io::Error::other("the node has ended"))
        }
    }

    pub(crate) async fn is_declared_real(&self) -> bool {
        let store = self.store.clone();
        runtime::blocking(move || store.is_declared_real()).await
    }

    /// Returns once the declaration is durable.
    pub(crate) async fn declare_real(self: &Arc<Self>) -> io::Result<()> {
        let this = self.clone();
        runtime::blocking(move || {
            let is_open = lock(&this.is_open);
            if *is_open { this.store.declare_real() } else { Err(io::Error::other("the node has ended")) }
        })
        .await
    }

    /// Waits for a change in progress, and refuses all later changes. This is necessary because another node may soon use the directory.
    pub(crate) fn close(&self) {
        *lock(&self.is_open) = false;
        self.book.close();
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Stores everything, but fails for a cluster key of 13, as a disk does whose last sync fails.
    #[derive(Default)]
    struct LateFailure(Mutex<Metadata>);

    impl MetadataStore for LateFailure {
        fn load(&self) -> io::Result<Metadata> {
            Ok(lock(&self.0).clone())
        }

        fn save(&self, metadata: &Metadata) -> io::Result<()> {
            *lock(&self.0) = metadata.clone();
            if metadata.cluster_key == 13 { Err(io::ErrorKind::Other.into()) } else { Ok(()) }
        }

        fn load_registrations(&self) -> io::Result<Registrations> {
            unreachable!()
        }

        fn save_registrations(&self, _: &Registrations) -> io::Result<()> {
            unreachable!()
        }
    }

    #[tokio::test]
    async fn the_file_of_a_failed_save_is_replaced_but_not_called_damaged() {
        let store = Arc::new(LateFailure::default());
        let metadata = Arc::new(NodeMetadata::new(store.clone()));
        metadata.change(|metadata| metadata.cluster_key = 13).await.unwrap_err();
        assert!(!metadata.mend().await.unwrap());
        assert_eq!(lock(&store.0).cluster_key, 0);
        lock(&store.0).cluster_key = 7;
        assert!(metadata.mend().await.unwrap());
    }
}
