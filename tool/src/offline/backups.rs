//! `backups`: lists and checks what can be restored from a place.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use lovebird_backup::{Timeline, is_loss, rfc3339};
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::{RescueError, verify_groups};
use lovebird_storage::snapshot::inspect::{Depth, inspect_file};
use serde::Serialize;
use serde_json::json;

use super::import::{self, IfMissing};
use super::rescue::offline;
use crate::archive::{Location, Scratch};
use crate::args::Backups;
use crate::backup_folder;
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
    /// Whether the problem is that bytes are wrong or missing. After any other problem, the backup may well be sound.
    damaged: bool,
    doubts: Vec<String>,
}

impl Row {
    fn with_error(self, error: Option<io::Error>) -> Row {
        let Some(error) = error else { return self };
        Row { problem: Some(error.to_string()), damaged: is_loss(&error), ..self }
    }
}

fn damage(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

pub(super) async fn run(arguments: &Backups, output: &mut Output) -> Result<(), Failure> {
    let rows = rows(arguments).await?;
    let shown = arguments.place.display();
    if rows.is_empty() {
        return Err(offline(TASK, format!("{shown} has no backup and no restore point")));
    }
    output.answer(&answer(&rows, arguments))?;
    if rows.iter().any(|row| row.problem.is_some()) {
        let verb = if rows.iter().any(|row| row.damaged) { "restored" } else { "read" };
        return Err(Failure::Offline(format!("not everything in {shown} can be {verb}")));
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
                own.push(Row { doubts: range.doubts, ..row.with_error(range.problem.map(damage)) });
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
    let row = Row {
        name: if timeline.name().is_empty() { "." } else { timeline.name() }.to_owned(),
        kind: "archive",
        points: (first..=last).count(),
        from: oldest.as_ref().ok().map(|point| rfc3339(point.time())),
        until: newest.as_ref().ok().map(|point| rfc3339(point.time())),
        groups: newest.as_ref().ok().map(|point| point.groups().len()),
        ..Row::default()
    };
    row.with_error(oldest.and(newest).err())
}

async fn backup_row(path: PathBuf, check: bool) -> Row {
    let name = path.file_name().unwrap_or(path.as_os_str()).display().to_string();
    let mut row = Row { name, kind: "backup", points: 1, ..Row::default() };
    lovebird_core::ports::runtime::blocking(move || {
        let error = examine(&path, check, &mut row).err();
        row.with_error(error)
    })
    .await
}

/// Fills in what can be read of a backup.
fn examine(path: &Path, check: bool, row: &mut Row) -> io::Result<()> {
    let manifest = if path.is_dir() { backup_folder::manifest(path)? } else { None };
    let files = import::files(path, IfMissing::Refuse).map_err(|failure| match failure {
        Failure::Offline(incomplete) => damage(incomplete),
        failure => io::Error::other(failure.message()),
    })?;
    let cut = manifest.and_then(|manifest| manifest.cut_ms).map(Duration::from_millis);
    // Without a cut, the time of a backup is the latest log time in it.
    let mut latest = Duration::ZERO;
    for file in &files {
        let view = inspect_file(&ReadOnlyDisk, file, Depth::Ends).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read {}: {error}", file.display()))
        })?;
        latest = latest.max(Duration::from_nanos(view.meta.numbering.time));
    }
    row.until = Some(rfc3339(UNIX_EPOCH + cut.unwrap_or(latest)));
    row.from.clone_from(&row.until);
    row.groups = Some(files.len());
    if check {
        verify_groups(&ReadOnlyDisk, &files).map_err(|error| match error {
            RescueError::Snapshot(error) if !is_loss(&error) => error,
            error => damage(error.to_string()),
        })?;
    }
    Ok(())
}

fn answer(rows: &[Row], arguments: &Backups) -> Answer {
    let cells = |row: &Row| {
        let state = match row.problem {
            Some(_) if row.damaged => "DAMAGED",
            Some(_) => "UNREADABLE",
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
    if rows.iter().any(|row| row.problem.is_some() && !row.damaged) {
        lines
            .push("What is unreadable may be sound, so keep it. Remove the cause, and try again.".to_owned());
    } else if rows.iter().any(|row| row.kind == "archive" && row.damaged) {
        lines.push(
            "If the newest points are damaged, move the named object out of the archive, and restart `lovebird export --follow`. \
             --since leaves older points out of this check."
                .to_owned(),
        );
    }
    if !arguments.check {
        lines.push(format!("Check: lovebird backups {} --check", arguments.place.display()));
    }
    Answer { text: lines.join("\n"), json: json!({ "checked": arguments.check, "backups": rows }) }
}
