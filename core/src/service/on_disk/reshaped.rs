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

impl LiveStore {
    pub(crate) fn format(&self) -> &'static str {
        self.service.format
    }

    /// Builds the store in the empty `folder`, and writes the state of the snapshot that `meta` describes. The error
    /// is a sentence.
    pub(crate) fn write_reshaped<'a>(
        &self,
        origin: Origin<'a>,
        keys: Option<&'a OwnedKeys>,
        meta: &SnapshotMeta,
        folder: &Path,
        out: &mut dyn Write,
    ) -> Result<(), String> {
        let (image, snapshot) = match origin {
            Origin::Nothing => (None, None),
            Origin::Memory(snapshot) => (None, Some(snapshot)),
            Origin::Image(image) => (Some(image), None),
        };
        let is_new = image.is_none();
        let store = (self.service.open_temporary)(folder, image).map_err(as_text)?;
        let old = if is_new {
            Head::default()
        } else {
            store.view().and_then(|view| Head::read(&*view)).map_err(as_text)?
        };

        // The new log begins after the snapshot, so the store keeps no outputs.
        let numbering = meta.numbering;
        let last = Stamp { index: numbering.last_index, term: numbering.term, time: numbering.time };
        let mut head = Head { last, version: old.version, outputs_after: last.index, next_wake: None };
        let mut transaction = store.begin().map_err(as_text)?;
        transaction.remove_notes(0..old.last.index + 1).map_err(as_text)?;

        // As in any new store, the oldest rules hold for the first migration.
        let (seed, versions) = (ClusterId(meta.version_entry.cluster_key), meta.version_entry.versions);
        for versions in [Versions::default(), versions] {
            migrate(&mut *transaction, &mut head, seed, versions, None).map_err(Failure::into_text)?;
        }
        let context = head.context(seed).with_library_version(versions.library);
        call_methods(&mut *transaction, &context, snapshot, keys)?;
        head.next_wake = transaction.next_wake(&context).map_err(Failure::into_text)?;
        head.write(&mut *transaction).and_then(|()| transaction.commit()).map_err(as_text)?;

        let checkpoint =
            Checkpoint { format: self.format().to_owned(), index: last.index, head, has_image: true };
        checkpoint.write(out).and_then(|()| store.export_compacted(out)).map_err(as_text)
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
