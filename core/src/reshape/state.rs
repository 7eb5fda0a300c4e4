//! Makes the state of a child with the user's methods.

use std::io::{self, Write};

use super::{check_version, open_state};
use crate::ports::snapshot_store::{SnapshotFile, SnapshotMeta};
use crate::service::Erased;
use crate::service::detached::as_text;
use crate::service::machine::Machine;
use crate::service::on_disk::reshaped::{Folders, Origin, Way};
use crate::service::on_disk::{Contents, contents_of};
use crate::service::panics::contain;
use crate::service::reshaping::{MemorySnapshot, OwnedKeys};

/// Where a state is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateKind {
    /// In memory.
    Memory,
    /// In a store with this format.
    Store(String),
}

impl std::fmt::Display for StateKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if let StateKind::Store(format) = self { format } else { "memory" })
    }
}

/// Where the service of a snapshot has kept its state.
pub fn kind_of(file: &dyn SnapshotFile) -> io::Result<StateKind> {
    match contents_of(file)? {
        Contents::State => Ok(StateKind::Memory),
        Contents::Image(format, _) => Ok(StateKind::Store(format)),
        Contents::Checkpoint => {
            Err(io::Error::other("the snapshot has no data: use a file of `lovebird export`"))
        }
    }
}

/// Where a service keeps its state.
pub fn kind_of_service(Erased(machine): &Erased) -> StateKind {
    machine.store().map_or(StateKind::Memory, |store| StateKind::Store(store.format().to_owned()))
}

/// Writes the state of the snapshot that `meta` describes, and returns its fingerprint. Without a parent, that is the
/// service's initial state. The error is a sentence.
pub fn write_state(
    parent: Option<&dyn SnapshotFile>,
    keys: Option<&OwnedKeys>,
    service: Erased,
    meta: &SnapshotMeta,
    folders: Folders<'_>,
    out: &mut dyn Write,
) -> Result<(u64, Way), String> {
    let new = kind_of_service(&service);
    let Erased(mut machine) = service;
    let mut state;
    let origin = match parent {
        None => Origin::Nothing,
        Some(parent) => {
            let version = parent.meta().service_version();
            check_version(version, &*machine)?;
            match contents_of(parent).map_err(as_text)? {
                Contents::Image(format, image) if StateKind::Store(format.clone()) == new => {
                    state = image;
                    Origin::Image(&mut state)
                }
                Contents::State => {
                    state = open_state(parent).map_err(as_text)?;
                    Origin::Memory(MemorySnapshot { version, input: &mut state })
                }
                _ => {
                    let old = kind_of(parent).map_err(as_text)?;
                    return Err(format!(
                        "a state cannot move from {old} to {new}, only from memory into a store"
                    ));
                }
            }
        }
    };
    match machine.store().cloned() {
        Some(store) => store.write_reshaped(origin, keys, meta, folders, out).map(|way| (0, way)),
        None => write_in_memory(&mut *machine, origin, keys, out).map(|print| (print, Way::InPlace)),
    }
}

fn write_in_memory(
    machine: &mut dyn Machine,
    origin: Origin<'_>,
    keys: Option<&OwnedKeys>,
    out: &mut dyn Write,
) -> Result<u64, String> {
    if let Origin::Memory(MemorySnapshot { version, input }) = origin {
        let restored = contain(|| machine.restore(version, input).map_err(as_text)).flatten();
        restored.map_err(|reason| format!("the service cannot read the old snapshot: {reason}"))?;
    }
    if let Some(keys) = keys {
        let retained = contain(|| machine.retain_keys(keys).map_err(as_text)).flatten();
        retained.map_err(|reason| format!("`retain_keys` has failed: {reason}"))?;
    }
    machine.capture(machine.version())?(out).map_err(as_text)
}
