//! `backups`: lists and checks what can be restored from a place.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use lovebird_backup::{Timeline, rfc3339};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::verify_groups;
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use serde::Serialize;
use serde_json::json;

use super::import::{self, IfMissing};
use super::rescue::offline;
use crate::archive::{Location, Scratch};
use crate::args::Backups;
use crate::backup_folder::{self, failed};
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

const TASK: &str = "list the backups";

/// A backup, or a range of restore points of an archive.
#[derive(Default, Serialize)]
struct Row {
    name: String,
    kind: &'static str,
    points: usize,
    from: Option<String>,
    until: Option<String>,
    groups: Option<usize>,
    problem: Option<String>,
    doubts: Vec<String>,
}

pub(super) async fn run(arguments: &Backups, output: &mut Output) -> Result<(), Failure> {
    let rows = rows(arguments).await?;
    let shown = arguments.place.display();
    if rows.is_empty() {
        return Err(offline(TASK, format!("{shown} has no backup and no restore point")));
    }
    output.answer(&answer(&rows, arguments))?;
    if rows.iter().any(|row| row.problem.is_some()) {
        return Err(Failure::Offline(format!("not everything in {shown} can be restored")));
    }
    Ok(())
}

async fn rows(arguments: &Backups) -> Result<Vec<Row>, Failure> {
    let location = Location::parse(&arguments.place)?;
    let mut rows = Vec::new();
    if let Location::Local(path) = location {
        if path.is_file() || backup_folder::is_backup(path)? {
            return Ok(vec![backup_row(path.to_owned(), arguments.check).await]);
        }
        for (name, path) in backup_folder::entries(path)? {
            if name.ends_with(".snapshot") || name.ends_with(backup_folder::EXTENSION) {
                rows.push(backup_row(path, arguments.check).await);
            }
        }
    }
    let mut archives = Vec::new();
    for timeline in
        lovebird_backup::timelines(location.open()?).await.map_err(|error| offline(TASK, error))?
    {
        let timeline = match arguments.since {
            Some(time) => timeline.since(time).await.map_err(|error| offline(TASK, error))?,
            None => timeline,
        };
        let mut own = Vec::new();
        if arguments.check {
            let scratch = Scratch::new(&arguments.scratch.clone().unwrap_or_else(Scratch::default_parent))?;
            let checked = timeline.check(&scratch.folder()).await;
            let ranges = checked.map_err(|error| offline("check the archive", error))?;
            for range in ranges {
                let row = archive_row(&timeline, range.first, range.last).await;
                own.push(Row { problem: range.problem.or(row.problem), doubts: range.doubts, ..row });
            }
        } else if let Some((first, last)) = timeline.numbers().first().zip(timeline.numbers().last()) {
            own.push(archive_row(&timeline, *first, *last).await);
        }
        archives.push(own);
    }
    rows.sort_by_key(|row| row.from.clone());
    archives.sort_by_key(|own| own.iter().find_map(|row| row.from.clone()));
    rows.extend(archives.into_iter().flatten());
    Ok(rows)
}

async fn archive_row(timeline: &Timeline, first: u64, last: u64) -> Row {
    let oldest = timeline.point(first).await;
    let newest = timeline.point(last).await;
    Row {
        name: if timeline.name().is_empty() { "." } else { timeline.name() }.to_owned(),
        kind: "archive",
        points: (first..=last).count(),
        from: oldest.as_ref().ok().map(|point| rfc3339(point.time())),
        until: newest.as_ref().ok().map(|point| rfc3339(point.time())),
        groups: newest.as_ref().ok().map(|point| point.groups().len()),
        problem: oldest.and(newest).err().map(|error| error.to_string()),
        doubts: Vec::new(),
    }
}

async fn backup_row(path: PathBuf, check: bool) -> Row {
    let name = path.file_name().unwrap_or(path.as_os_str()).display().to_string();
    let mut row = Row { name, kind: "backup", points: 1, ..Row::default() };
    lovebird_core::ports::runtime::blocking(move || {
        row.problem = examine(&path, check, &mut row).err().map(|failure| failure.message());
        row
    })
    .await
}

/// Fills in what can be read of a backup.
fn examine(path: &Path, check: bool, row: &mut Row) -> Result<(), Failure> {
    let files = import::files(path, IfMissing::Refuse)?;
    let manifest = if path.is_dir() { backup_folder::manifest(path)? } else { None };
    let cut = manifest.and_then(|manifest| manifest.cut_ms).map(Duration::from_millis);
    // Without a cut, the time of a backup is the latest log time in it.
    let mut latest = Duration::ZERO;
    for file in &files {
        let view = inspect_file(&ReadOnlyDisk, file, Depth::Ends).map_err(failed("read", file))?;
        latest = latest.max(Duration::from_nanos(view.meta.numbering.time));
    }
    row.until = Some(rfc3339(UNIX_EPOCH + cut.unwrap_or(latest)));
    row.from.clone_from(&row.until);
    row.groups = Some(files.len());
    if check {
        verify_groups(&ReadOnlyDisk, &files).map_err(|error| Failure::Offline(error.to_string()))?;
    }
    Ok(())
}

fn answer(rows: &[Row], arguments: &Backups) -> Answer {
    let cells = |row: &Row| {
        let state = match row.problem {
            Some(_) => "DAMAGED",
            None if !row.doubts.is_empty() => "DOUBTFUL",
            None if arguments.check => "verified",
            None => "unchecked",
        };
        vec![
            row.name.clone(),
            row.kind.to_owned(),
            row.points.to_string(),
            render::or_dash(row.from.as_ref()),
            render::or_dash(row.until.as_ref()),
            render::or_dash(row.groups),
            state.to_owned(),
        ]
    };
    let heading = ["name", "kind", "points", "from", "until", "groups", "state"];
    let mut lines = vec![render::table(&heading, &Vec::from_iter(rows.iter().map(cells)))];
    for row in rows {
        lines.extend(row.problem.iter().chain(&row.doubts).map(|text| format!("{}: {text}", row.name)));
    }
    if rows.iter().any(|row| row.kind == "archive" && row.problem.is_some()) {
        lines.push(
            "If the newest points are damaged, delete the named object, and restart `lovebird export --follow`. \
             --since leaves older points out of this check."
                .to_owned(),
        );
    }
    if !arguments.check {
        lines.push(format!("Check: lovebird backups {} --check", arguments.place.display()));
    }
    Answer { text: lines.join("\n"), json: json!({ "checked": arguments.check, "backups": rows }) }
}
