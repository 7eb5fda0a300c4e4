//! Backups and archives of a Lovebird cluster. The tool and the simulator use this crate. It is internal: its interface may change in any release.
//!
//! A *cut* is the ends of all logs at one instant. Any node finds one on request. A backup is a snapshot of each group, and all entries
//! from there up to a cut. If readers or a retention need older records, the entries begin at an older snapshot. An *archive* adds the
//! entries up to further cuts. Each cut is a *restore point*.
//!
//! | function | task |
//! |---|---|
//! | [`back_up`] | writes one backup into a folder |
//! | [`copy_states`] | copies only the snapshots of some groups, for a reshape |
//! | [`follow`] | keeps an archive in a [`Place`] up to date |
//! | [`find`], [`timelines`] | choose a restore point, which [`RestorePoint::fetch`] turns into the same files as a backup |
//! | [`RestorePoint::stretches`] | walks through all records of a timeline, for a rehearsal |
//!
//! `lovebird_storage::rescue::import_groups` makes a data directory from these files.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod clock;
mod place;
mod folder;
mod cluster;
mod group_files;
mod single;
mod archive;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

pub use archive::{
    Checked, Event, KeepFor, RestorePoint, Settings, Stretch, Stretches, Timeline, Until, find, follow,
    newest_time, settle_retention, timelines,
};
pub use clock::rfc3339;
pub use cluster::Cluster;
pub use folder::Folder;
pub use place::Place;
pub use single::{BackedUp, Backup, back_up, copy_states};

/// The reason why a backup, an archive or a restore has failed. Each text is a sentence.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster cannot deliver now. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The cluster denies access, or the archive has no such restore point.
    #[error("{0}")]
    Refused(String),
    /// A place or a disk has failed, or its data is missing or damaged.
    #[error("{0}")]
    Files(String),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Files(error.to_string())
    }
}

/// Whether an object or a file is missing or damaged. Other errors say nothing about it.
pub fn is_loss(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    )
}

/// Adds the failed step and its object to an error.
fn cannot(verb: &str, object: impl std::fmt::Display, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot {verb} {object}: {error}"))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
