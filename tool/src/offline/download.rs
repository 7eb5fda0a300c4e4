//! Fetches a restore point from an archive, for `import`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_backup::{Place, RestorePoint, Until, rfc3339};
use serde_json::json;

use super::import::IfMissing;
use super::rescue::offline;
use crate::archive::{Location, NOTICE, Scratch};
use crate::backup_folder;
use crate::failure::Failure;
use crate::output::{Answer, Output};

pub(super) const TASK: &str = "restore from the archive";

/// The one folder that an import tolerates in its target.
const ASIDE: &str = "aside";

/// Looks for the restore point. `None` if `source` is no archive.
pub(super) async fn find(source: &Path, until: Option<Until>) -> Result<Option<RestorePoint>, Failure> {
    let Some(place) = archive(source).await? else {
        let reason = format!("{} is no archive: only `export --follow` writes one", source.display());
        return if until.is_some() { Err(offline("use --until", reason)) } else { Ok(None) };
    };
    let found = lovebird_backup::find(place, until.unwrap_or(Until::Last)).await;
    found.map(Some).map_err(|error| offline(TASK, error))
}

/// Whether `until` is a time after the newest point. If that point cannot be read, the restore goes on without this hint.
pub(super) async fn ends_before(source: &Path, until: Option<Until>) -> bool {
    let Some(Until::Time(time)) = until else { return false };
    matches!(find(source, None).await, Ok(Some(newest)) if newest.time() < time)
}

async fn archive(source: &Path) -> Result<Option<Arc<dyn Place>>, Failure> {
    let location = Location::parse(source)?;
    let place = location.open()?;
    let Location::Local(path) = location else { return Ok(Some(place)) };
    if !path.is_dir() || backup_folder::is_backup(path)? {
        return Ok(None);
    }
    let timelines = lovebird_backup::timelines(place.clone()).await.map_err(|error| offline(TASK, error))?;
    Ok((!timelines.is_empty() || path.join(NOTICE).exists()).then_some(place))
}

/// Makes room for the download on the disk of `data`: beside that folder if possible, and otherwise in it.
pub(super) fn scratch_near(data: &Path) -> Result<Scratch, Failure> {
    let data = std::path::absolute(data).map_err(backup_folder::failed("find", data))?;
    let parent = data.parent().unwrap_or(&data);
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let is_top_of_volume = data.exists() && device(&data) != device(parent);
    let inside = || Scratch::new(&data.join(ASIDE));
    if is_top_of_volume { inside() } else { Scratch::new(parent).or_else(|_| inside()) }
}

/// Returns the snapshot files.
pub(super) async fn fetch(
    point: &RestorePoint,
    scratch: &Scratch,
    missing: IfMissing,
    output: &mut Output,
) -> Result<Vec<PathBuf>, Failure> {
    output.progress(&Answer {
        text: format!("Fetching restore point {}.", point.number()),
        json: json!({ "point": point.number(), "time": rfc3339(point.time()) }),
    });
    let fetched = match missing {
        IfMissing::Refuse => point.fetch(&scratch.folder()).await,
        IfMissing::Lose => point.salvage(&scratch.folder()).await,
    };
    fetched.map_err(|error| offline(TASK, error))
}
