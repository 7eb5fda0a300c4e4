//! Opens a log. This module finds the segments and replays them ([`super::replay`]). It removes an unfinished write from the end of the
//! log, and then syncs the log. The result contains a writer that appends to the end of the log. No file is changed before all checks have
//! passed. If a check fails, the module only syncs the newest segment.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;

use super::replay::{header, replay};
use super::scan::{Scan, Tail};
use crate::disk::{Disk, list_own, read_exact_at};
use crate::log::error::{OpenError, foreign};
use crate::log::format::segment::{self, HeaderVerdict, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use crate::log::group::Group;
use crate::log::write::spare;
use crate::log::write::usage::Usage;
use crate::log::write::writer::{StreamEnd, Writer};
use crate::log::{IfMissing, Options};

/// Maximum number of bytes in one write when the end of the log is repaired.
const REPAIR_BYTES: usize = 1 << 20;

/// An open log: its groups, and a writer at the end of the stream.
pub(crate) struct OpenLog {
    pub(crate) groups: SmallMap<GroupId, Arc<Group>>,
    pub(crate) writer: Writer,
}

/// The files in a log's directory.
pub(crate) struct LogFiles {
    /// All segments, oldest first, each with the result of checking its header.
    pub(crate) segments: VecDeque<(Arc<Segment>, HeaderVerdict)>,
    /// Names of files that were prepared as future segments.
    pub(crate) spares: Vec<String>,
}

/// Opens the log in `dir`.
pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path, options: &Options) -> io::Result<OpenLog> {
    disk.create_dir(dir)?;
    let LogFiles { segments, spares } = find(&*disk, dir)?;
    let newest = segments.back().map(|(segment, _)| segment.clone());
    let replayed = match newest {
        None if options.missing == IfMissing::Refuse => {
            return Err(OpenError::NoLog { dir: dir.into() }.into());
        }
        None => None,
        Some(newest) => Some(
            replay(dir, segments, options.check, &mut |_, _, _| Ok(()))
                .inspect_err(|_| sync_damage_proof(&newest))?,
        ),
    };
    for name in spares {
        lovebird_core::sometimes!("a leftover spare segment is removed at open");
        disk.remove(&dir.join(name))?;
    }
    let Some((replay, last)) = replayed else {
        let writer = Writer::create(disk, dir, options, runtime::random_u64())?;
        return Ok(OpenLog { groups: SmallMap::new(), writer });
    };
    let segment = replay.segments.back().expect("a log that was replayed has a segment");
    repair_tail(segment, &last, replay.stream)?;
    record_size(segment)?;
    disk.sync_dir(dir)?;
    let group = |(id, disk_state)| (id, Arc::new(Group::new(id, disk_state, options.cache_bytes)));
    let groups: SmallMap<_, _> = replay.disk_states.into_iter().map(group).collect();
    let sealed = replay.segments.range(..replay.segments.len() - 1).map(|segment| segment.file.len());
    let end = StreamEnd {
        usage: Usage::new(groups.values(), sealed.collect::<io::Result<_>>()?),
        log: replay.log,
        capacity: segment.file.len()?,
        is_reused: header(segment)?.reused,
        needs_groups: replay.needs_groups,
        segments: replay.segments,
        end: last.end,
        stream: replay.stream,
        sequence: replay.sequence,
        marked: last.marked,
    };
    Ok(OpenLog { groups, writer: Writer::new(disk, dir, options, end) })
}

/// Puts the size of the last segment into its header, if an older build has begun the segment, or if its unused end
/// was cut off. The length of the file must be durable already.
fn record_size(segment: &Segment) -> io::Result<()> {
    let found = header(segment)?;
    let size = Some(segment.file.len()?);
    if found.size == size {
        return Ok(());
    }
    segment.file.write_at(0, &SegmentHeader { size, ..found }.encode())?;
    segment.file.sync_data()
}

/// Syncs the newest segment of a refused log, so that a node also refuses the log after a power loss. Suppose that the last frame is
/// damaged. The mark after this frame may be the only proof that the frame was acknowledged, and the mark may not be synced yet. If a power
/// loss destroyed the mark, the node would treat the damaged frame as an unfinished write and remove this frame.
fn sync_damage_proof(newest: &Segment) {
    if let Err(error) = newest.file.sync_data() {
        tracing::error!(
            segment = %newest.path.display(),
            %error,
            "the log is damaged, and the proof of that could not be synced: avoid a power loss on this machine"
        );
    }
}

/// Lists the files in the directory and reads the headers.
pub(crate) fn find(disk: &dyn Disk, dir: &Path) -> io::Result<LogFiles> {
    let mut found = LogFiles { segments: VecDeque::new(), spares: Vec::new() };
    for name in list_own(disk, dir)? {
        if spare::is_spare(&name) {
            found.spares.push(name);
            continue;
        }
        let path = dir.join(&name);
        let number = segment::number_of(&name)
            .ok_or_else(|| foreign(&path, "is not a log segment, but is in the log's directory"))?;
        let segment = Segment { number, file: disk.open(&path)?, path };
        let verdict = segment::verdict(&segment)?;
        found.segments.push_back((Arc::new(segment), verdict));
    }
    Ok(found)
}

/// If an unfinished write follows the last frame, overwrites this write with zeros. So the log does not find this write again the next time
/// it opens. Makes all frames durable.
///
/// Some frames may exist only in the cache of the operating system. If an earlier sync has failed, the system may have marked these frames
/// as clean. A new sync would then not write them to disk. So this function first rewrites all frames that may not be durable. Then it
/// syncs the file.
fn repair_tail(segment: &Segment, scan: &Scan, stream: u64) -> io::Result<()> {
    if let Tail::Torn { until } = scan.tail {
        lovebird_core::sometimes!("a torn tail is cut at open");
        tracing::warn!(
            segment = %segment.path.display(),
            offset = scan.end,
            bytes = until - scan.end,
            "removed an unfinished write from the end of the log; it was never acknowledged"
        );
        let zeros = vec![0; REPAIR_BYTES.min((until - scan.end) as usize)];
        let mut at = scan.end;
        while at < until {
            let part = zeros.len().min((until - at) as usize);
            segment.file.write_at(at, &zeros[..part])?;
            at += part as u64;
        }
    }
    if segment.file.len()? < scan.end {
        // The file ends too early, within the padding of its last frame. The missing padding is all zeros, so extend the file.
        segment.file.set_len(scan.end)?;
    }
    let unproven = stream.saturating_sub(scan.durable);
    let mut at = scan.end.saturating_sub(unproven).max(SEGMENT_HEADER_BYTES as u64);
    lovebird_core::sometimes!(at < scan.end, "frames that may not be durable are rewritten at open");
    let mut bytes = vec![0; REPAIR_BYTES];
    while at < scan.end {
        let part = bytes.len().min((scan.end - at) as usize);
        read_exact_at(&*segment.file, at, &mut bytes[..part])?;
        segment.file.write_at(at, &bytes[..part])?;
        at += part as u64;
    }
    segment.file.sync_data()
}
