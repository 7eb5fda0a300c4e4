//! Lets a feed read a whole store at one log index.

use std::any::Any;
use std::io;
use std::sync::Arc;

use super::live::LiveStore;

/// The store of a replica on this node.
#[doc(hidden)]
#[derive(Clone)]
pub struct LocalStore(pub(crate) Arc<LiveStore>);

impl LocalStore {
    /// Calls `read` with a [`Store::View`](super::Store::View) of the last commit, and returns the view's log index.
    /// This waits for the disk.
    pub fn read<T>(&self, read: impl FnOnce(&dyn Any) -> T) -> io::Result<(u64, T)> {
        let mut view = self.0.view()?;
        view.inner.begin_query(&view.head.context(self.0.setting().origin))?;
        let result = read(view.inner.typed());
        // The store knows of damage even if `read` has ignored it.
        view.inner.end_query().inspect_err(|error| self.0.fail_if_damaged(error))?;
        Ok((view.head.last.index, result))
    }
}

impl std::fmt::Debug for LocalStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalStore").finish_non_exhaustive()
    }
}
