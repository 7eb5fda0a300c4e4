//! A sink that does almost nothing: for each batch, it appends the cursor, the time and a [`Tally`] to a file that all processes share.
//!
//! The file is never synced. It only has to survive the death of a process.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use lovebird::NodeId;
use lovebird::feeds::{Batch, Cursor, Sink, SourceId};
use serde::{Deserialize, Serialize};

use super::Tally;
use crate::service::Put;
use crate::system::Outcome;

/// Size of a delivery in the file, as JSON with padding. It divides the size of a page, so a kill cannot tear a write.
const SLOT_BYTES: usize = 512;

/// One batch that the sink has taken.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    cursor: Cursor,
    /// Covers the earlier batches, too.
    pub(crate) tally: Tally,
    /// Processes cannot compare values of `Instant`.
    pub(crate) at: SystemTime,
    /// `None` for a process that is no node.
    pub(crate) node: Option<NodeId>,
}

/// The deliveries of one feed from one group.
#[derive(Debug)]
pub(crate) struct Journal(PathBuf);

impl Journal {
    pub(crate) fn new(dir: &Path, feed: &str, group: u32) -> Self {
        Journal(dir.join(format!("{feed}-{group}.journal")))
    }

    pub(crate) fn last(&self) -> Outcome<Option<Delivery>> {
        last_in(&self.open()?)
    }

    pub(crate) fn all(&self) -> Outcome<Vec<Delivery>> {
        fs::read(&self.0)?.chunks_exact(SLOT_BYTES).map(|slot| Ok(serde_json::from_slice(slot)?)).collect()
    }

    fn open(&self) -> Outcome<File> {
        Ok(File::options().read(true).append(true).create(true).open(&self.0)?)
    }
}

fn last_in(file: &File) -> Outcome<Option<Delivery>> {
    let Some(offset) = file.metadata()?.len().checked_sub(SLOT_BYTES as u64) else { return Ok(None) };
    let mut slot = [0; SLOT_BYTES];
    file.read_exact_at(&mut slot, offset)?;
    Ok(Some(serde_json::from_slice(&slot)?))
}

/// Writes a journal for each source into `dir`.
pub(super) struct JournalSink {
    pub(super) dir: PathBuf,
    pub(super) node: Option<NodeId>,
}

impl Sink<Put> for JournalSink {
    async fn cursor(&self, source: &SourceId) -> Outcome<Option<Cursor>> {
        Ok(Journal::new(&self.dir, source.feed(), source.group()).last()?.map(|last| last.cursor))
    }

    async fn deliver(&self, batch: Batch<Put>) -> Outcome<()> {
        let mut file = Journal::new(&self.dir, batch.source.feed(), batch.source.group()).open()?;
        // Two pumps may deliver at once while the feed moves.
        file.lock()?;
        let last = last_in(&file)?;
        batch.follows(last.map(|last| last.cursor))?;
        let mut tally = last.map(|last| last.tally).unwrap_or_default();
        batch.items.iter().for_each(|(_, put)| tally.add(put));
        let delivery = Delivery { cursor: batch.cursor, tally, at: SystemTime::now(), node: self.node };
        let mut slot = [b' '; SLOT_BYTES];
        serde_json::to_writer(&mut slot[..], &delivery)?;
        Ok(file.write_all(&slot)?)
    }
}
