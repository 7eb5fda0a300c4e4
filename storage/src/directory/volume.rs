//! The free space and the temporary folders of a data directory.
//!
//! The folders lie in `stores/tmp`, because older builds refuse to repair or delete a data directory that has an
//! unknown name at its top.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::ports::room::{Measurement, Volume};
use lovebird_core::ports::store_folders::Scratch;

use super::aside;
use crate::disk::{Disk, ScratchFolder};

const TEMPORARY: &str = "stores/tmp";

pub(crate) struct DataVolume {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
}

impl Volume for DataVolume {
    fn measure(&self) -> Option<Measurement> {
        self.disk.measure(&self.path)
    }

    fn temporary_folder(&self) -> io::Result<Scratch> {
        if cfg!(madsim) || self.disk.is_simulated() {
            return Ok(Box::new(ScratchFolder::create()?));
        }
        let parent = self.path.join(TEMPORARY);
        if !self.disk.exists(&parent)? {
            aside::create(&*self.disk, &parent)?;
        }
        Ok(Box::new(ScratchFolder::create_in(&parent)?))
    }
}

/// Removes what an earlier run has left behind. The caller holds the lock of the directory.
pub(super) fn remove_temporary_folders(disk: &dyn Disk, data: &Path) {
    let parent = data.join(TEMPORARY);
    if disk.exists(&parent).unwrap_or(false)
        && let Err(error) = disk.remove_dir(&parent)
    {
        tracing::warn!(%error, "cannot remove the temporary files of an earlier run");
    }
}
