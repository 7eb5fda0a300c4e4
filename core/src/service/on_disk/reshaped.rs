//! Builds the store of a new group in a [reshape](crate::reshape), and writes its image.

use std::io::{Read, Write};
use std::path::Path;

use super::CallEnd;
use super::live::LiveStore;
use super::machine::migrate;
use super::notes::{Checkpoint, Head, Stamp};
use super::untyped::{AnyTransaction, Failure, ReshapeStep};
use crate::format::identity::ClusterId;
use crate::format::versions::Versions;
use crate::ports::snapshot_store::SnapshotMeta;
use crate::service::context::Context;
use crate::service::detached::as_text;
use crate::service::panics::contain;
use crate::service::reshaping::{MemorySnapshot, OwnedKeys};

/// What a new store is made from.
pub(crate) enum Origin<'a> {
    /// It stays empty.
    Nothing,
    Memory(MemorySnapshot<'a>),
    /// The export of a store with the same format.
    Image(&'a mut dyn Read),
}

/// The folders in which the store of a child is built.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
pub struct Folders<'a> {
    /// Takes the store that is unpacked from the parent's image.
    pub parent: &'a Path,
    /// Whether a sibling has left that store there. Otherwise the folder is empty.
    pub has_parent: bool,
    /// An empty folder.
    pub child: &'a Path,
}

/// How the state of a child was built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Way {
    /// The service's methods have changed a whole state.
    InPlace,
    /// Only the child's data was copied out of the parent's store.
    Copied {
        /// Whether that store can serve a sibling, because no migration has changed it.
        is_parent_reusable: bool,
    },
}

impl LiveStore {
    pub(crate) fn format(&self) -> &'static str {
        self.service.format
    }

    /// Builds the store, and writes the state of the snapshot that `meta` describes. The error is a sentence.
    pub(crate) fn write_reshaped<'a>(
        &self,
        origin: Origin<'a>,
        keys: Option<&'a OwnedKeys>,
        meta: &SnapshotMeta,
        folders: Folders<'_>,
        out: &mut dyn Write,
    ) -> Result<Way, String> {
        let is_new = !matches!(origin, Origin::Image(_));
        let (folder, image, snapshot) = match origin {
            Origin::Nothing => (folders.child, None, None),
            Origin::Memory(snapshot) => (folders.child, None, Some(snapshot)),
            Origin::Image(_) if folders.has_parent => (folders.parent, None, None),
            Origin::Image(image) => (folders.parent, Some(image), None),
        };
        let mut store = (self.service.open_temporary)(folder, image).map_err(as_text)?;
        let old = if is_new {
            Head::default()
        } else {
            store.view().and_then(|view| Head::read(&*view)).map_err(as_text)?
        };

        // The new log begins after the snapshot, so the store keeps no outputs.
        let numbering = meta.numbering;
        let last = Stamp { index: numbering.last_index, term: numbering.term, time: numbering.time };
        let mut head = Head { last, version: old.version, outputs_after: last.index, ..Head::default() };
        let mut transaction = store.begin().map_err(as_text)?;
        transaction.remove_notes(0..old.last.index + 1).map_err(as_text)?;

        // As in any new store, the oldest rules hold for the first migration.
        let (seed, versions) = (ClusterId(meta.version_entry.cluster_key), meta.version_entry.versions);
        for versions in [Versions::default(), versions] {
            migrate(&mut *transaction, &mut head, seed, versions, None).map_err(Failure::into_text)?;
        }

        // A copy sees only what is committed. The parent keeps its old head, so a sibling finds it as this child did.
        if !is_new {
            transaction.commit().map_err(as_text)?;
            transaction = store.begin().map_err(as_text)?;
            transaction.postpone_deletes();
        }
        let context = head.context(seed).with_library_version(versions.library);
        call_methods(&mut *transaction, &context, snapshot, keys)?;
        let mut way = Way::InPlace;
        if let Some(child) = transaction.copy_retained(folders.child).map_err(as_text)? {
            way = Way::Copied { is_parent_reusable: head.version == old.version };
            drop(transaction);
            store = child;
            transaction = store.begin().map_err(as_text)?;
        }

        head.ask_timers(&mut *transaction, &context).map_err(Failure::into_text)?;
        head.write(&mut *transaction).and_then(|()| transaction.commit()).map_err(as_text)?;

        let checkpoint =
            Checkpoint { format: self.format().to_owned(), index: last.index, head, has_image: true };
        checkpoint.write(out).and_then(|()| store.export_compacted(out)).map(|()| way).map_err(as_text)
    }
}

/// Calls `import_snapshot` if there is a snapshot, and then `retain_keys` if there are keys.
pub(super) fn call_methods<'a>(
    transaction: &mut dyn AnyTransaction,
    context: &Context,
    snapshot: Option<MemorySnapshot<'a>>,
    keys: Option<&'a OwnedKeys>,
) -> Result<(), String> {
    let steps = [
        ("import_snapshot", snapshot.map(ReshapeStep::Import)),
        ("retain_keys", keys.map(ReshapeStep::Retain)),
    ];
    for (method, step) in steps {
        let Some(step) = step else { continue };
        let reason = match contain(|| transaction.reshape(context, step)) {
            Ok(Ok(CallEnd::Kept)) => continue,
            Ok(Ok(CallEnd::RolledBack)) => "it has rolled the transaction back".to_owned(),
            Ok(Err(failure)) => failure.into_text(),
            Err(panic) => panic,
        };
        return Err(format!("`{method}` has failed: {reason}"));
    }
    Ok(())
}
