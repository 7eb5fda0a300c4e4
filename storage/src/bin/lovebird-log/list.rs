//! `list`: the segments and the snapshots, one line each.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use lovebird_core::format::identity::GroupId;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect::{Change, SegmentView, Segments};
use lovebird_storage::snapshot::inspect::{self, Depth, SnapshotView, State};
use serde_json::{Value, json};

use crate::args::Format;
use crate::dump::report_segment;
use crate::outcome::{Failure, Outcome};
use crate::output::{Output, print_error};
use crate::render;
use crate::target::Target;

pub(crate) fn run(
    disk: &dyn Disk,
    target: &Target,
    format: Format,
    out: &mut Output,
) -> Result<Outcome, Failure> {
    let mut outcome = target.report_problems();
    let mut log = LogListing::default();
    if !target.is_new() || disk.exists(&target.log)? {
        let mut segments = Segments::list(disk, &target.log)?;
        log.spares = std::mem::take(&mut segments.spares);
        log.foreign = std::mem::take(&mut segments.foreign);
        for segment in segments {
            let segment = segment?;
            outcome = outcome.max(report_segment(&segment));
            log.segments.push(SegmentSummary::of(&segment));
        }
    }
    for name in &log.foreign {
        outcome = Outcome::Damaged;
        let path = target.log.join(name);
        print_error(&format!("{} is not a log segment: move it out of this directory", path.display()));
    }
    let snapshots = match &target.node {
        Some(node) => snapshots(disk, &node.snapshots, Depth::Ends)?,
        None => Vec::new(),
    };
    outcome = outcome.max(report_snapshots(&snapshots));
    match format {
        Format::Json => out.line(json(target, &log, &snapshots))?,
        Format::Text => text(target, &log, &snapshots, out)?,
    }
    out.flush()?;
    Ok(outcome)
}

/// Returns the snapshots in a directory. If the directory does not exist, returns an empty list. This is not an error: a node creates the
/// directory when it opens its snapshots for the first time.
pub(crate) fn snapshots(disk: &dyn Disk, dir: &Path, depth: Depth) -> Result<Vec<SnapshotView>, Failure> {
    if !disk.exists(dir)? {
        return Ok(Vec::new());
    }
    Ok(inspect::inspect_directory(disk, dir, depth)?)
}

/// Reports the problems of snapshots.
pub(crate) fn report_snapshots(snapshots: &[SnapshotView]) -> Outcome {
    let mut outcome = Outcome::Good;
    for view in snapshots {
        let (message, found) = match &view.state {
            State::Refused(message) => (message, Outcome::Damaged),
            State::Newer(message) => (message, Outcome::Unreadable),
            State::Finished { .. } | State::Unfinished => continue,
        };
        print_error(message);
        outcome = outcome.max(found);
    }
    outcome
}

/// Gives each finished snapshot a number within its group. The newest snapshot gets the number 1. Other files get `None`.
pub(crate) fn orders(snapshots: &[SnapshotView]) -> Vec<Option<usize>> {
    let finished = |view: &SnapshotView| matches!(view.state, State::Finished { .. });
    let order = |at: usize| {
        let view: &SnapshotView = &snapshots[at];
        let newer = |other: &&SnapshotView| other.group == view.group && finished(other);
        finished(view).then(|| snapshots[at..].iter().filter(newer).count())
    };
    (0..snapshots.len()).map(order).collect()
}

/// Files in a log's directory.
#[derive(Default)]
struct LogListing {
    segments: Vec<SegmentSummary>,
    spares: Vec<String>,
    foreign: Vec<String>,
}

/// Summary of a segment. The tool keeps only this summary in memory, because a segment may be large.
struct SegmentSummary {
    number: u64,
    bytes: u64,
    bytes_used: u64,
    frames: usize,
    seal: &'static str,
    torn_bytes: u64,
    problems: Vec<String>,
    groups: BTreeMap<GroupId, Span>,
}

/// A group's entries and records in a segment.
#[derive(Default)]
struct Span {
    entries: Option<RangeInclusive<u64>>,
    indexes: Option<RangeInclusive<u64>>,
}

impl SegmentSummary {
    fn of(segment: &SegmentView) -> SegmentSummary {
        let mut groups = BTreeMap::<GroupId, Span>::new();
        let operations = segment.frames.iter().flat_map(|frame| frame.operations()).flatten();
        for operation in operations {
            if let Change::Append(entries) | Change::Forward(entries) = &operation.change {
                let span = groups.entry(operation.group).or_default();
                for header in entries.iter().map(|view| view.entry.header) {
                    extend(&mut span.entries, header.raft_index, header.raft_index);
                    if header.first_index > 0 {
                        let last = header.first_index + u64::from(header.record_count.max(1)) - 1;
                        extend(&mut span.indexes, header.first_index, last);
                    }
                }
            }
        }
        SegmentSummary {
            number: segment.number,
            bytes: segment.bytes,
            bytes_used: segment.bytes_used,
            frames: segment.frames.len(),
            seal: render::seal(segment.seal),
            torn_bytes: segment.torn_bytes,
            problems: segment.problems.iter().map(ToString::to_string).collect(),
            groups,
        }
    }

    fn state(&self) -> String {
        match (self.problems.is_empty(), self.torn_bytes) {
            (false, _) => "damaged".to_owned(),
            (true, 0) => self.seal.to_owned(),
            (true, bytes) => format!("{}, torn by {bytes} bytes", self.seal),
        }
    }
}

fn extend(range: &mut Option<RangeInclusive<u64>>, first: u64, last: u64) {
    let (from, to) = range.clone().map_or((first, last), RangeInclusive::into_inner);
    *range = Some(from.min(first)..=to.max(last));
}

fn text(
    target: &Target,
    log: &LogListing,
    snapshots: &[SnapshotView],
    out: &mut Output,
) -> Result<(), Failure> {
    if let Some(Ok(identity)) = target.node.as_ref().map(|node| &node.identity) {
        out.line(render::identity_text(identity))?;
    }
    let mut rows = Vec::new();
    for summary in &log.segments {
        let mut contents = Vec::new();
        for (group, span) in &summary.groups {
            let entries = render::or_dash(span.entries.as_ref().map(render::range));
            let indexes = render::or_dash(span.indexes.as_ref().map(render::range));
            contents.push(format!("group {group}: entries {entries}, log indexes {indexes}"));
        }
        let numbers = [summary.number, summary.bytes, summary.bytes_used, summary.frames as u64];
        let words = [summary.state(), contents.join("; ")];
        rows.push(numbers.iter().map(u64::to_string).chain(words).collect());
    }
    out.line(format_args!("log {}", target.log.display()))?;
    match rows.is_empty() {
        true => out.line("no segments")?,
        false => out.table(&["segment", "bytes", "used", "frames", "end", "holds"], &rows)?,
    }
    let Some(node) = &target.node else { return Ok(()) };
    out.line(format_args!("snapshots {}", node.snapshots.display()))?;
    let rows: Vec<Vec<String>> = snapshots.iter().zip(orders(snapshots)).map(snapshot_row).collect();
    match rows.is_empty() {
        true => out.line("no snapshots"),
        false => {
            out.table(&["group", "log index", "entry", "bytes", "order", "state", "version", "file"], &rows)
        }
    }
}

fn snapshot_row((view, order): (&SnapshotView, Option<usize>)) -> Vec<String> {
    let meta = match &view.state {
        State::Finished { meta, .. } => Some(meta),
        _ => None,
    };
    let order = match order {
        Some(1) => "newest".to_owned(),
        order => render::or_dash(order),
    };
    vec![
        view.group.to_string(),
        render::or_dash(meta.map(|meta| meta.numbering.last_index)),
        render::or_dash(meta.map(|meta| meta.last_entry())),
        view.bytes.to_string(),
        order,
        render::snapshot_state(&view.state).to_owned(),
        render::or_dash(meta.map(|meta| meta.service_version())),
        view.path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
    ]
}

fn json(target: &Target, log: &LogListing, snapshots: &[SnapshotView]) -> Value {
    let segments: Vec<Value> = log.segments.iter().map(segment).collect();
    let views = snapshots.iter().zip(orders(snapshots));
    json!({
        "directory": target.dir.display().to_string(),
        "identity": target.node.as_ref().map(|node| render::identity(&node.identity)),
        "log": {
            "directory": target.log.display().to_string(),
            "segments": segments,
            "spares": log.spares,
            "foreign": log.foreign,
        },
        "snapshots": views.map(|(view, order)| render::snapshot(view, order)).collect::<Vec<_>>(),
    })
}

fn segment(summary: &SegmentSummary) -> Value {
    let bounds = |range: &Option<RangeInclusive<u64>>| {
        range.as_ref().map(|range| json!({ "first": range.start(), "last": range.end() }))
    };
    let groups = summary.groups.iter().map(|(group, span)| {
        json!({
            "group": group,
            "entry_numbers": bounds(&span.entries),
            "log_indexes": bounds(&span.indexes),
        })
    });
    json!({
        "number": summary.number,
        "bytes": summary.bytes,
        "bytes_used": summary.bytes_used,
        "frames": summary.frames,
        "end": summary.seal,
        "torn_bytes": summary.torn_bytes,
        "problems": summary.problems,
        "groups": groups.collect::<Vec<_>>(),
    })
}
