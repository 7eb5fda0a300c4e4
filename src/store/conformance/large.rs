//! The checks that need a store larger than its caches. They read the counters of the process, not a clock.

use std::fs::{self, File};
use std::path::Path;

use super::model::{Slow, copy_folder, filled, get, new_folder, set};
use super::{Subject, in_new_folder};
use crate::Context;
use crate::store::{Result, Store};

const ROW_BYTES: usize = 1000;
const ROWS_PER_COMMIT: u32 = 1024;

/// Fills a store with `mebibytes` of data, in the empty folder `scratch`. Checks that a start after a kill reads less than a quarter of
/// that, and that an export and an import each take less than half of it in memory. Prints the figures.
///
/// Choose at least four times the size of the store's caches. Run nothing else in the process. Reads through `mmap` are not counted.
///
/// # Panics
/// If the store fails, or exceeds these bounds.
pub fn run_large<S: Subject>(scratch: &Path, mebibytes: u16) {
    let folder = scratch.join("large");
    if let Err(error) = in_new_folder(&folder, || check::<S>(&folder, mebibytes.into())) {
        panic!("the store fails with {mebibytes} MiB: {error}");
    }
}

fn check<S: Subject>(scratch: &Path, mebibytes: u32) -> Result<()> {
    let (first, killed, image) = (new_folder(scratch)?, scratch.join("killed"), scratch.join("image"));
    let (store, data_bytes) = (filled::<S>(&first, 0)?, u64::from(mebibytes) << 20);
    for commit in 0..mebibytes {
        let mut transaction = store.begin()?;
        for key in commit * ROWS_PER_COMMIT..(commit + 1) * ROWS_PER_COMMIT {
            set::<S>(&mut transaction, key, Some(&row(key)))?;
        }
        store.commit(transaction)?;
        if commit % 4 == 3 || commit + 1 == mebibytes {
            store.sync()?;
        }
    }
    let size = store.bytes()?;
    assert!((data_bytes / 2..data_bytes * 8).contains(&size), "it reports a size of {size} bytes");
    copy_folder(&first, &killed)?;
    drop(store);
    fs::remove_dir_all(first)?;

    let before = counter("io", "rchar:")?;
    let store = S::Store::open(&killed)?;
    get::<S>(&mut store.view()?, 0)?;
    let read = counter("io", "rchar:")? - before;
    assert!(read < data_bytes / 4, "a start reads {read} bytes");

    let ((), exporting) =
        growth(|sample| Ok(store.export(store.view()?, &mut Slow(File::create(&image)?, sample))?))?;
    drop(store);
    let (copy, importing) = growth(|sample| {
        Ok(S::Store::import(&new_folder(scratch)?, &mut Slow(File::open(&image)?, sample))?)
    })?;
    println!(
        "in bytes: size {size}, read at a start {read}, more memory for an export {exporting}, for an import {importing}"
    );
    assert!(exporting.max(importing) < data_bytes / 2, "a copy takes too much memory");
    let mut view = copy.view()?;
    for key in (0..mebibytes * ROWS_PER_COMMIT).rev().step_by(997) {
        assert!(get::<S>(&mut view, key)? == Some(row(key)), "the copy lacks row {key}");
    }
    Ok(())
}

/// Random, so that no store can compress it.
fn row(key: u32) -> Vec<u8> {
    let (mut random, mut row) = (Context::for_test(key.into(), std::time::UNIX_EPOCH).random(), Vec::new());
    while row.len() < ROW_BYTES {
        row.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    row
}

/// By how many bytes the memory has grown at most, at the moments when `work` took a sample.
fn growth<T>(work: impl FnOnce(&mut dyn FnMut() -> Result<()>) -> Result<T>) -> Result<(T, u64)> {
    let before_kib = counter("status", "RssAnon:")?;
    let mut peak_kib = before_kib;
    let result = work(&mut || counter("status", "RssAnon:").map(|kib| peak_kib = peak_kib.max(kib)))?;
    Ok((result, (peak_kib - before_kib) << 10))
}

fn counter(file: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(Path::new("/proc/self").join(file))?;
    let number = text.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(number.ok_or_else(|| format!("/proc/self/{file} has no {name}"))?.parse()?)
}
