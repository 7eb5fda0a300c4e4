//! Changes the progress within the image of a job's store, for a reshape of the job's sources.

use std::io::{self, Read, Write};
use std::path::Path;

use lovebird_core::service::on_disk::Result;

use super::JobStore;
use super::machine::Head;
use crate::delivery::moves::Move;
use crate::streams::jobs::reshape::split;

/// Reads the state of a snapshot, and writes the new one. It builds a store in the given empty folder.
pub(in crate::streams::jobs) type RewriteImage =
    fn(&[Move], &Path, &mut dyn Read, &mut dyn Write) -> Result<()>;

pub(in crate::streams::jobs) fn rewrite<S: JobStore>(
    moves: &[Move],
    folder: &Path,
    old: &mut dyn Read,
    out: &mut dyn Write,
) -> Result<()> {
    copy_checkpoint(old, out)?;
    let store = S::import(folder, old)?;
    let transaction = store.begin()?;
    let mut head = Head::read(&transaction)?;
    head.progress.lanes = split(&head.progress.lanes, moves);
    head.write(&transaction)?;
    store.commit(transaction)?;
    Ok(store.export_compacted(out)?)
}

/// Before the export of the store, an image has 8 bytes of magic, 4 bytes of length, and a checkpoint of that length.
fn copy_checkpoint(old: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut header = [0; 12];
    old.read_exact(&mut header)?;
    out.write_all(&header)?;
    let [_, _, _, _, _, _, _, _, length @ ..] = header;
    io::copy(&mut old.take(u32::from_le_bytes(length).into()), out).map(drop)
}
