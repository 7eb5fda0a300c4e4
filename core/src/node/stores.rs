//! Copies of a node's states on disk.

use std::io::{self, Write};
use std::sync::Arc;

use super::Node;
use crate::format::identity::GroupId;
use crate::replica::Replica;
use crate::service::Service;
use crate::service::on_disk::live::View;

impl<S: Service> Node<S> {
    /// Writes this node's [store](crate::service::on_disk::Store::export) of a group to `out`, and returns its log index. The first
    /// group is 0. For SQLite, the result is a database file. Commands continue meanwhile, and `out` runs on a thread of its own.
    ///
    /// The copy has what a stale read on this node sees. Ask it a linearizable query first if the copy must have all acknowledged commands.
    ///
    /// # Errors
    /// Fails if the group does not serve on this node or has its state in memory, or if `out` or the disk fails.
    pub async fn export_store(&self, group: GroupId, out: impl Write + Send + 'static) -> io::Result<u64> {
        Ok(self.serving_replica(group)?.copy_view(out, View::export).await?.0)
    }

    /// The log index and the text of a store, for tests that compare replicas.
    #[doc(hidden)]
    pub async fn describe_store(&self, group: GroupId) -> io::Result<(u64, Vec<u8>)> {
        self.serving_replica(group)?.copy_view(Vec::new(), View::describe).await
    }

    fn serving_replica(&self, group: GroupId) -> io::Result<Arc<Replica>> {
        let found = self
            .inner
            .instances()
            .into_iter()
            .find(|instance| instance.group == group && instance.stop.refusal().is_none());
        let missing =
            || io::Error::new(io::ErrorKind::NotFound, format!("group {group} does not serve on this node"));
        Ok(found.ok_or_else(missing)?.replica.clone())
    }
}
