//! The files of a node that could not start.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::Entry;
use lovebird_core::format::identity::Identity;
use lovebird_core::ports::medium::{Diagnosis, RefusedDirectory};

use super::{has_data, is_requested};
use crate::directory::audit::AUDIT;
use crate::directory::identity::IDENTITY;
use crate::directory::metadata::{self, METADATA};
use crate::directory::{self, DataDirectory, ExpectedIdentity, LOG, SNAPSHOTS, aside, text_file};
use crate::disk::{Disk, DiskLock};
use crate::log::patch::{Condition, DamagedFrame, examine};
use crate::snapshot::damage::set_aside_damaged;
use crate::sync::lock;

/// A data directory as a [`RefusedDirectory`].
pub struct RefusedFiles {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    identity: Option<Identity>,
    frame: Mutex<Option<DamagedFrame>>,
    _lock: DiskLock,
}

impl RefusedFiles {
    /// Locks the directory. Returns `None` if no repair may touch it: it holds no data, is in use, or belongs to another node.
    pub fn lock(disk: Arc<dyn Disk>, path: &Path, expected: &ExpectedIdentity) -> Option<Self> {
        has_data(&*disk, path).ok()?.then_some(())?;
        let (_lock, file) = (directory::lock(&*disk, path).ok()?, path.join(IDENTITY));
        let identity = match disk.exists(&file).ok()? && !text_file::is_damaged(&*disk, &file).ok()? {
            true => Some(DataDirectory::read_identity(&*disk, path).ok()?),
            false => None,
        };
        // A directory from which no node has ever started has nothing to repair.
        let is_own = |found: &Identity| found.starts > 0 && directory::check(path, found, expected).is_ok();
        identity.iter().all(is_own).then(|| RefusedFiles {
            disk,
            path: path.into(),
            identity,
            frame: Mutex::default(),
            _lock,
        })
    }
}

impl RefusedDirectory for RefusedFiles {
    fn identity(&self) -> Option<Identity> {
        self.identity.clone()
    }

    fn diagnose(&self) -> io::Result<Option<Diagnosis>> {
        let (disk, path) = (&*self.disk, &self.path);
        let found = |name: &str, what: &str| {
            Ok(Some(Diagnosis { text: format!("{} {what}", path.join(name).display()), wanted: Vec::new() }))
        };
        if self.identity.as_ref().is_none_or(|identity| identity.starts == u32::MAX) {
            return found(IDENTITY, "is damaged or lost");
        }
        if text_file::is_damaged(disk, &path.join(METADATA))? {
            return found(METADATA, "is damaged");
        }
        if directory::skips::read(disk, path).is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            return found(directory::skips::SKIPS, "has a damaged ledger");
        }
        if let Some(text) = directory::receipts::shortened_log(disk, path) {
            return Ok(Some(Diagnosis { text, wanted: Vec::new() }));
        }
        let (metadata, is_requested) = (metadata::read(disk, path)?, is_requested(disk, path));
        // The original may still exist. So only an operator gives a copy up.
        if metadata.is_old_copy {
            return if is_requested { found("", "is an older copy") } else { Ok(None) };
        }
        let has_list = metadata.directory_index > 0 || !metadata.replicas.is_empty();
        match examine(disk, &path.join(LOG), is_requested)? {
            Condition::Opens(highest) if highest > DIRECTORY_GROUP && !has_list => found(METADATA, "is lost"),
            Condition::Opens(_) => Ok(None),
            Condition::Damaged(text, frame) => {
                let wanted = frame.as_ref().map(DamagedFrame::wanted).unwrap_or_default();
                *lock(&self.frame) = frame;
                Ok(Some(Diagnosis { text, wanted }))
            }
        }
    }

    fn patch(&self, entries: &[Entry]) -> io::Result<bool> {
        lock(&self.frame).as_ref().map_or(Ok(false), |frame| frame.patch(entries))
    }

    fn set_aside_damaged_files(&self) -> io::Result<Vec<String>> {
        let (disk, audit, mut found) = (&*self.disk, self.path.join(AUDIT), Vec::new());
        if text_file::is_damaged(disk, &audit)? {
            aside::set_file_aside(disk, &self.path, &audit)?;
            found.push(format!("{} is damaged", audit.display()));
        }
        // The other groups open after the start, and are repaired then.
        for group in [0, DIRECTORY_GROUP] {
            found.extend(set_aside_damaged(disk, &self.path.join(SNAPSHOTS), group)?);
        }
        Ok(found)
    }

    fn set_aside(&self) -> io::Result<String> {
        Ok(aside::set_all_aside(&*self.disk, &self.path)?.display().to_string())
    }
}

impl fmt::Debug for RefusedFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RefusedFiles").field("path", &self.path).finish_non_exhaustive()
    }
}
