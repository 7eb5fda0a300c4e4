//! Remembers how long an archive keeps its restore points. The retention lies beside the timelines, so it outlasts a restore.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::layout::{RETENTION, numbered};
use super::shelf::Shelf;
use super::timeline::shelves;
use crate::{Error, Place, is_loss};

/// The retention of a new archive.
const DEFAULT: KeepFor = KeepFor::Time(Duration::from_hours(7 * 24));

/// How long an archive keeps its restore points. A greater value keeps more. **This is a data format.**
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeepFor {
    /// At least this time.
    Time(Duration),
    /// No point expires.
    Ever,
}

/// Returns the retention with which to follow: `wish`, or else the one that the archive remembers. The archive then remembers that one.
///
/// An archive whose retention is unknown keeps all its points. Release 0.2.4 has recorded none, and a record may be damaged.
///
/// # Errors
/// If the place cannot be read, or if it cannot store a retention that is longer than the one that it remembers.
pub async fn settle_retention(
    place: Arc<dyn Place>,
    wish: Option<KeepFor>,
    warn: impl FnOnce(String),
) -> Result<KeepFor, Error> {
    let top = Shelf { place: place.clone(), name: String::new() };
    let last = top.numbers(RETENTION).await?.pop().unwrap_or(0);
    let recorded = read(&top, last).await?;
    let keep = match wish.or(recorded) {
        Some(keep) => keep,
        None if shelves(place).await?.is_empty() => DEFAULT,
        None => return Ok(KeepFor::Ever),
    };
    if recorded == Some(keep) {
        return Ok(keep);
    }
    match top.create(RETENTION, &numbered(last + 1), &keep).await {
        // If the new record is ever lost, an older one must not take its place. But the place may forbid deletions.
        Ok(_) => drop(top.delete(RETENTION, |number, _| number <= last).await),
        // A full archive gets room only from a shorter retention. A later run that does not know of it just keeps more.
        Err(error) if keep <= recorded.unwrap_or(KeepFor::Ever) => {
            warn(format!("the retention holds only for this run: {error}"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(keep)
}

/// `None` if the record is missing or damaged.
async fn read(top: &Shelf, number: u64) -> io::Result<Option<KeepFor>> {
    if number == 0 {
        return Ok(None);
    }
    match top.read(RETENTION, &numbered(number)).await {
        Err(error) if is_loss(&error) => Ok(None),
        read => read.map(Some),
    }
}
