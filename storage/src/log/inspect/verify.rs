//! Verifies a log. Replays the whole log, like a node that opens the log. Also compares the footers with the frames.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::GroupId;

use super::group::{ControlEntries, GroupView};
use super::report::{Report, Seal, SegmentReport, Verdict};
use crate::disk::Disk;
use crate::disk::stable_read::stable_read;
use crate::log::Check;
use crate::log::error::OpenError;
use crate::log::format::footer::{self, Footer, GroupFooter};
use crate::log::format::operation::{Forward, Operation};
use crate::log::format::segment::{Segment, SegmentHeader};
use crate::log::group::Group;
use crate::log::group::disk_state::DiskState;
use crate::log::recovery::open;
use crate::log::recovery::replay::{self, Replay};
use crate::log::recovery::scan::{Scan, Tail};

/// Reads the whole log in `dir` and reports its condition and content. A node may write to the log at the same time.
///
/// If the directory has no segments, the log may be lost, or there may never have been a log. This function cannot distinguish the two
/// cases, because only the data directory says whether there should be a log. So the report says that a node would refuse to open the log.
///
/// # Errors
/// Errors of the disk. An error of the disk does not mean that the log is damaged.
pub fn verify(disk: &dyn Disk, dir: &Path) -> io::Result<Report> {
    Ok(examine(disk, dir)?.report)
}

/// The report and the groups. There are no groups if a node would refuse the log.
pub(crate) struct Inspection {
    pub(crate) report: Report,
    pub(crate) views: Vec<GroupView>,
}

/// Like [`verify`], but also returns the groups.
pub(crate) fn examine(disk: &dyn Disk, dir: &Path) -> io::Result<Inspection> {
    // If the directory does not exist, fail immediately, because a second read would not help.
    disk.list(dir)?;
    let problem = |inspection: &Inspection| match &inspection.report.verdict {
        Verdict::Good => None,
        verdict => Some(verdict.clone()),
    };
    stable_read(dir, || read_once(disk, dir), problem)
}

fn read_once(disk: &dyn Disk, dir: &Path) -> io::Result<Inspection> {
    let mut segments = Vec::new();
    let (verdict, views) = match replay(disk, dir, &mut segments) {
        Ok(found) => found,
        Err(e) => match e.get_ref().and_then(|inner| inner.downcast_ref::<OpenError>()) {
            Some(refusal) => (Verdict::Refused(refusal.clone()), Vec::new()),
            None => return Err(e),
        },
    };
    let groups = views.iter().map(GroupView::report).collect();
    Ok(Inspection { report: Report { verdict, segments, groups }, views })
}

fn replay(
    disk: &dyn Disk,
    dir: &Path,
    reports: &mut Vec<SegmentReport>,
) -> io::Result<(Verdict, Vec<GroupView>)> {
    let found = open::find(disk, dir)?;
    let Some((last, _)) = found.segments.back() else {
        return Err(OpenError::NoLog { dir: dir.into() }.into());
    };
    let last = last.clone();
    let mut control_entries = SmallMap::new();
    let paths: Vec<_> = found.segments.iter().map(|(segment, _)| segment.path.clone()).collect();
    let mut observe = |replay: &Replay, header: &SegmentHeader, scan: &Scan| {
        let segment = replay.segments.back().expect("a segment that was just replayed");
        let seal =
            if segment.number == last.number { Seal::Open } else { seal(replay, segment, header, scan)? };
        let frames = scan.frames.iter().map(|(_, frame)| frame.payload.clone());
        reports.push(SegmentReport {
            number: segment.number,
            path: segment.path.clone(),
            bytes_used: scan.end,
            frames: scan.frames.len() as u64,
            operations: frames.map(|payload| operations(payload, &mut control_entries)).sum(),
            seal,
        });
        Ok(())
    };
    let replayed = replay::replay(dir, found.segments, Check::Everything, &mut observe);
    // If the replay ended in a segment that is gone now, a node may have reused the file during the read. This error starts another read.
    if !disk.exists(paths.get(reports.len()).unwrap_or(&last.path))? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let (replay, scan) = replayed?;
    let verdict = match scan.tail {
        Tail::Torn { until } => {
            Verdict::Torn { path: last.path.clone(), offset: scan.end, bytes: until - scan.end }
        }
        _ => Verdict::Good,
    };
    let views = replay.disk_states.into_iter().map(|(id, disk_state)| {
        GroupView::new(Group::new(id, disk_state, 0), control_entries.remove(&id).unwrap_or_default())
    });
    Ok((verdict, views.collect()))
}

/// Counts the operations of a frame. Adds the membership entries in these operations to `control_entries`.
fn operations(mut payload: Bytes, control_entries: &mut SmallMap<GroupId, ControlEntries>) -> u64 {
    let mut operations = 0;
    while !payload.is_empty()
        && let Ok((group, operation)) = Operation::decode(&mut payload)
    {
        operations += 1;
        match operation {
            Operation::Append(entries) | Operation::Forward(Forward { entries, .. }) => {
                control_entries.entry(group).or_default().keep(entries)
            }
            Operation::Erase => drop(control_entries.remove(&group)),
            _ => {}
        }
    }
    operations
}

/// Checks the end of a segment that is not the last one. A footer with a wrong checksum is harmless, because a node ignores such a footer.
/// But a footer with a correct checksum must match the frames, because a node uses this footer instead of the frames.
fn seal(replay: &Replay, segment: &Arc<Segment>, header: &SegmentHeader, scan: &Scan) -> io::Result<Seal> {
    let Some(footer) = footer::read(segment)?.for_segment(header) else {
        return Ok(Seal::NoFooter);
    };
    match contradiction(replay, segment, header, scan, &footer) {
        None => Ok(Seal::Footer),
        Some(reason) => {
            Err(OpenError::Contradiction { path: segment.path.clone(), offset: footer.at, reason }.into())
        }
    }
}

/// Describes the difference between a footer and the frames before it. Returns `None` if the footer matches the frames.
fn contradiction(
    replay: &Replay,
    segment: &Segment,
    header: &SegmentHeader,
    scan: &Scan,
    footer: &Footer,
) -> Option<String> {
    let (at, next) = (footer.at, footer.sealed.sequence);
    let expected_next = header.sequence + scan.frames.len() as u64;
    if (at, next) != (scan.end, expected_next) {
        let end = scan.end;
        return Some(format!(
            "the footer is at byte {at} before frame {next}, but the frames end at byte {end} before frame {expected_next}"
        ));
    }
    let listed: BTreeSet<GroupId> = footer.groups.iter().map(|listed| listed.group).collect();
    if let Some(group) = replay.disk_states.keys().find(|group| !listed.contains(group)) {
        return Some(format!("group {group} is in the frames, but not in the footer"));
    }
    let nothing = DiskState::default();
    for GroupFooter { group, checkpoint: sealed, first, parts } in &footer.groups {
        let disk_state = replay.disk_states.get(group).unwrap_or(&nothing);
        let counted = disk_state.checkpoint();
        if counted != sealed {
            return Some(format!(
                "the state of group {group} is {sealed:?} in the footer, but {counted:?} in the frames"
            ));
        }
        let found = disk_state.footer(*group, segment.number);
        // If entries are missing, only later frames say where the log begins.
        let agree = (first.is_none() || *first == found.first || disk_state.missing().is_some())
            && parts.len() == found.parts.len()
            && parts.iter().zip(found.parts).all(|(sealed, found)| sealed.has_same_entries(found));
        if !agree {
            return Some(format!(
                "the footer and the frames disagree about the positions of group {group}'s entries"
            ));
        }
    }
    None
}
