//! The files of one group in the folder of a backup. `lovebird_storage::rescue::tail` describes them.

use std::io;
use std::path::PathBuf;

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_storage::rescue::{RescueError, records, tail, verify_groups};

use crate::Folder;
use crate::folder::LocalFile;

pub(crate) struct GroupFiles {
    pub(crate) state: LocalFile,
    pub(crate) base: LocalFile,
    pub(crate) tail: LocalFile,
}

impl GroupFiles {
    pub(crate) fn of(folder: &Folder, group: GroupId) -> GroupFiles {
        let state = folder.file(&format!("group-{group}.snapshot"));
        let base = LocalFile { path: tail::base_beside(&state.path), ..state.clone() };
        let tail = LocalFile { path: records::beside(&state.path), ..state.clone() };
        GroupFiles { state, base, tail }
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        for file in [&self.state, &self.tail, &self.base] {
            file.remove()?;
            file.partial().remove()?;
        }
        Ok(())
    }
}

/// Reads these snapshots and the files beside them as an import would.
pub(crate) async fn verify(folder: &Folder, snapshots: Vec<PathBuf>) -> io::Result<()> {
    let disk = folder.disk.clone();
    runtime::blocking(move || verify_groups(&*disk, &snapshots)).await.map_err(|error| match error {
        RescueError::Snapshot(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    })
}
