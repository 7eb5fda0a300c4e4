//! The stores that still open, but fail at each use.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

thread_local! {
    /// The folders of the stores that have a bad page. Each run has a thread of its own.
    static BAD_PAGES: RefCell<BTreeSet<PathBuf>> = RefCell::default();
}

/// The store in this folder still opens, but each use of the service's data fails from now on.
pub(crate) fn damage_page(folder: PathBuf) {
    BAD_PAGES.with_borrow_mut(|folders| folders.insert(folder));
}

/// The disk with this data directory was replaced.
pub(crate) fn forget_bad_pages(directory: &Path) {
    BAD_PAGES.with_borrow_mut(|folders| folders.retain(|folder| !folder.starts_with(directory)));
}

pub(crate) fn has_bad_page(folder: &Path) -> bool {
    BAD_PAGES.with_borrow(|folders| folders.contains(folder))
}
