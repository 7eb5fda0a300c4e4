//! Small text files with a checksum in the last line. Each change replaces the whole file.

use std::io;
use std::path::Path;

use lovebird_core::ports::medium::ADVICE;

use crate::disk::{Disk, DiskFile, read_exact_at};

/// Maximum size of a file in bytes. The metadata of a node with the most groups has about 140 KiB.
const BYTES_MAX: u64 = 4 << 20;

/// Replaces the file `name` in `dir`. The change is atomic, and it is durable when this function returns. Writes the new content to
/// `name.new` first.
pub(crate) fn replace(disk: &dyn Disk, dir: &Path, name: &str, text: &str) -> io::Result<()> {
    replace_bytes(disk, dir, name, text.as_bytes())
}

/// Like [`replace`], for any content.
pub(crate) fn replace_bytes(disk: &dyn Disk, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let new = dir.join(format!("{name}.new"));
    if disk.exists(&new)? {
        lovebird_core::sometimes!("a leftover temporary text file is removed before a write");
        disk.remove(&new)?;
    }
    let file = disk.create(&new)?;
    file.write_at(0, bytes)?;
    file.sync_data()?;
    disk.rename(&new, &dir.join(name))?;
    disk.sync_dir(dir)
}

/// Reads a file. If the file is larger than [`BYTES_MAX`], reads only this number of bytes.
pub(crate) fn read(disk: &dyn Disk, path: &Path) -> io::Result<String> {
    read_file(&*disk.open(path)?).map_err(|error| io::Error::new(error.kind(), format!("{error}. {ADVICE}")))
}

fn read_file(file: &dyn DiskFile) -> io::Result<String> {
    let mut bytes = vec![0; file.len()?.min(BYTES_MAX) as usize];
    read_exact_at(file, 0, &mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the checksum line for the lines in `text`.
fn checksum(text: &str) -> String {
    format!("checksum {:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Adds the checksum line to the text.
pub(crate) fn seal(text: String) -> String {
    let checksum = checksum(&text);
    text + &checksum
}

/// Checks the checksum and removes its line. Returns `None` if the checksum is wrong.
pub(crate) fn unseal(sealed: &str) -> Option<&str> {
    let (text, last) = sealed.split_at(sealed.rfind("checksum ")?);
    (last == checksum(text)).then_some(text)
}

pub(crate) fn decimal(word: &str) -> Option<u64> {
    word.parse().ok()
}

pub(crate) fn hexadecimal(word: &str) -> Option<u64> {
    u64::from_str_radix(word, 16).ok()
}

/// Whether the file exists, and cannot be read or does not match its checksum.
pub(crate) fn is_damaged(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    if !disk.exists(path)? {
        return Ok(false);
    }
    let file = disk.open(path)?;
    file.forget_cached(0, BYTES_MAX);
    Ok(!read_file(&*file).is_ok_and(|text| unseal(&text).is_some()))
}
