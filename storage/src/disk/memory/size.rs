//! A memory disk with a size. Each file that has a name takes as much room as it is long.

use std::io;
use std::path::Path;

use super::{MemoryDisk, Space, State, error_at};

impl MemoryDisk {
    /// Gives the disk a size, or takes it away. Only a disk with a size tells its free space, and a node watches
    /// that only if the disk has told it at the node's start.
    #[doc(hidden)]
    pub fn set_size(&self, bytes: Option<u64>) {
        let mut state = self.state();
        state.size = bytes;
        state.foreign_bytes = 0;
    }

    /// Lets another program take or give back room on a disk with a size, so that at most `bytes` bytes are free.
    #[doc(hidden)]
    pub fn leave_free(&self, bytes: u64) {
        let mut state = self.state();
        state.foreign_bytes = 0;
        state.foreign_bytes = state.free_bytes().unwrap_or(0).saturating_sub(bytes);
    }
}

impl State {
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let size = self.size?;
        let used: u64 = self.names.iter().map(|(_, file)| self.files[&file].len()).sum();
        Some(size.saturating_sub(used + self.foreign_bytes))
    }

    /// Fails if the disk is full. Called before every change that needs more space.
    pub(super) fn has_space(&self, path: &Path, bytes: u64) -> io::Result<()> {
        let bytes = bytes.saturating_sub(self.replaced_bytes(path));
        match self.space {
            Space::Free if self.free_bytes().is_none_or(|free| bytes <= free) => Ok(()),
            Space::Free | Space::Full => Err(error_at(path, io::ErrorKind::StorageFull)),
        }
    }

    /// On this disk, each sync of a store replaces a whole image. That stands for a database which changes its file in
    /// place, so the new image needs room only as far as it is longer than the old one.
    fn replaced_bytes(&self, path: &Path) -> u64 {
        let is_new_image = path.ends_with("image.partial");
        let old = is_new_image.then(|| self.names.get(&path.with_extension(""))).flatten();
        old.map_or(0, |file| self.files[&file].len())
    }
}
