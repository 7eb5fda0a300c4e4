//! Gives jobs the lanes of their [reshaped](crate::reshape) sources.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::codec;
use lovebird_core::service::encoding::Values;

use super::VersionId;
use super::catalog::Catalog;
use super::machine::{pack, unpack};
use super::progress::{Lanes, Progress};
use super::version::Declared;
use crate::delivery::moves::Move;
use crate::delivery::registry::Entry;

impl Declared {
    /// The name of its groups.
    pub(crate) fn name(&self) -> String {
        self.id.to_string()
    }

    /// Writes the new state of one group. A state on disk is built in the empty folder `scratch`.
    pub(crate) fn rewrite(
        &self,
        moves: &[Move],
        scratch: &Path,
        old: &mut dyn Read,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        match self.rewrite_image {
            Some(rewrite) => rewrite(moves, scratch, old, out).map_err(io::Error::other),
            None => rewrite_progress(moves, old, out),
        }
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = &str> {
        self.sources.iter().map(|(definition, _)| definition.source.as_str())
    }
}

/// Each child begins at the position of its parent, with its watermark.
pub(super) fn split(lanes: &Lanes, moves: &[Move]) -> Lanes {
    let mut new = Lanes::new();
    for ((source, number), lane) in lanes {
        match moves.iter().find(|one| one.old == *source) {
            Some(one) => new.extend(one.children(*number).map(|child| ((one.new.clone(), child), *lane))),
            None => drop(new.insert((source.clone(), *number), *lane)),
        }
    }
    new
}

/// The feed of an input has the name of its source.
pub(crate) fn rename_inputs(jobs: &[Arc<Declared>], moves: &[Move], feeds: &mut BTreeMap<String, Entry>) {
    for job in jobs {
        for Move { old, new, .. } in moves {
            if let Some(entry) = feeds.remove(&job.id.feed_from(old)) {
                feeds.insert(job.id.feed_from(new), entry);
            }
        }
    }
}

/// Fails if a version whose name `is_rewritten` is about to begin, or takes part in a switch.
pub(crate) fn check_catalog(
    version: u32,
    state: &mut dyn Read,
    is_rewritten: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let catalog = Values::<Catalog>::read_state(version, state).map_err(|error| error.to_string())?;
    for (job, entry) in &catalog.jobs {
        let is_changing =
            entry.stop.is_some() || entry.versions.values().any(|it| it.untold.is_some() && !it.is_deleted);
        if is_changing
            && entry.versions.keys().any(|number| is_rewritten(&VersionId::new(job, *number).to_string()))
        {
            return Err(format!("a change of the job {job} has not ended: wait for it"));
        }
    }
    Ok(())
}

pub(crate) fn rewrite_catalog(
    moves: &[Move],
    version: u32,
    old: &mut dyn Read,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut catalog = Values::<Catalog>::read_state(version, old)?;
    for version in catalog.jobs.values_mut().flat_map(|entry| entry.versions.values_mut()) {
        version.lanes = split(&version.lanes, moves);
    }
    Values::<Catalog>::write_state(version, &catalog, out)
}

/// The user's state follows the progress, and stays as it is.
fn rewrite_progress(moves: &[Move], old: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut progress: Progress = unpack(&codec::read_from::<Bytes>(old)?).map_err(io::Error::other)?;
    progress.lanes = split(&progress.lanes, moves);
    codec::write_to(&pack(&progress).map_err(io::Error::other)?, out)?;
    io::copy(old, out).map(drop)
}
