//! Calls of the service whose transaction is always rolled back: the trial of a migration, and the debugger's retry.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;

use super::live::LiveStore;
use super::machine::migrate;
use super::notes::open_state;
use super::pending::contained;
use super::untyped::{Call, Failure};
use crate::format::versions::Versions;
use crate::ports::snapshot_store::SnapshotFile;
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::panics::contain;

impl LiveStore {
    /// Does all that the switch to `versions` would do. Only the replica's thread may call this, between two jobs.
    pub(crate) fn try_migration(&self, versions: Versions, allowance: &Arc<Allowance>) -> Result<(), String> {
        let _disk_share = allowance.share_disk(&self.setting().room);
        as_text(|| {
            let opened = self.opened()?;
            let origin = self.setting().origin;
            let mut transaction = opened.store.begin()?;
            let mut head = self.head();
            migrate(&mut *transaction, &mut head, origin, versions, Some(allowance))?;
            contained(|| transaction.next_wake(&head.context(origin))).map(drop)
        })
    }

    /// Unpacks the image in `file` into `folder`, and applies a command there. The inner error says how that has failed.
    pub(crate) fn try_on_image(
        &self,
        file: Option<&dyn SnapshotFile>,
        folder: &Path,
        context: &Context,
        command: &[u8],
        reply: &mut BytesMut,
    ) -> io::Result<Result<(), String>> {
        let no_image = || {
            io::Error::other(
                "a state on disk needs a backup: run `lovebird export FILE --allow-stale`, and give --file FILE",
            )
        };
        let mut state = open_state(file.ok_or_else(no_image)?, &mut io::sink())?;
        if !self.read_checkpoint(&mut state)?.has_image {
            return Err(no_image());
        }
        let store = (self.service.open)(folder, Some(&mut state))?;
        Ok(as_text(|| store.begin()?.call(context, &Call::Command(command.to_vec()), reply).map(drop)))
    }
}

fn as_text(work: impl FnOnce() -> Result<(), Failure>) -> Result<(), String> {
    contain(work)?.map_err(Failure::into_text)
}
