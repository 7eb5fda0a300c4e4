//! A set of page numbers, with one bit for each page.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

#[derive(Debug, Default)]
pub(crate) struct PageSet(Mutex<Vec<u64>>);

impl PageSet {
    pub(crate) fn set(&self, pages: Range<u64>, is_member: bool) {
        let mut words = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let length = words.len().max(pages.end.div_ceil(64) as usize);
        words.resize(length, 0);
        for page in pages {
            let word = &mut words[(page / 64) as usize];
            let bit = 1 << (page % 64);
            *word = if is_member { *word | bit } else { *word & !bit };
        }
    }

    pub(crate) fn contains(&self, page: u64) -> bool {
        let words = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        words.get((page / 64) as usize).is_some_and(|word| word & (1 << (page % 64)) != 0)
    }
}
