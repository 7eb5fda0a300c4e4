//! Replays the stream, one segment after another. Loads the footers of sealed segments, reads the whole last segment, and fails if
//! acknowledged data is damaged.
//!
//! [`super::scan`] checks the bytes of a segment. This module uses the result to update the disk state of each group or to return an
//! error. This module changes no file.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::medium::ADVICE;

use super::damage;
use super::scan::{self, Scan, SegmentBounds, Tail};
use crate::log::Check;
use crate::log::error::{LostRange, OpenError, foreign};
use crate::log::format::footer::{self, Footer, FooterState, FooterVersion};
use crate::log::format::frame::{FRAME_HEADER_BYTES, Frame};
use crate::log::format::operation::{DecodeError, OPERATION_HEADER_BYTES, Operation};
use crate::log::format::segment::{self, HeaderVerdict, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use crate::log::group::disk_state::DiskState;

/// The replay calls this function after each segment that it has read completely. The function gets the state of the log at the end of the
/// segment, the segment's header and the scan result.
pub(crate) type SegmentObserver<'a> = &'a mut dyn FnMut(&Replay, &SegmentHeader, &Scan) -> io::Result<()>;

/// Replays all segments. Returns the state of the log and the scan result of the last segment.
pub(crate) fn replay(
    dir: &Path,
    segments: VecDeque<(Arc<Segment>, HeaderVerdict)>,
    check: Check,
    observe: SegmentObserver,
) -> io::Result<(Replay, Scan)> {
    check_one_log(&segments)?;
    let mut replayed = replay_segments(dir, segments.clone(), check, observe)?;
    if check == Check::LastSegment && replayed.0.check_complete(dir).is_err() {
        // A log that was never purged may become empty and begin again at another raft index. A footer of version 1 does not show this.
        replayed = replay_segments(dir, segments, Check::Everything, observe)?;
    }
    replayed.0.check_complete(dir)?;
    Ok(replayed)
}

/// Like [`replay`], but does not check whether entries are missing.
fn replay_segments(
    dir: &Path,
    segments: VecDeque<(Arc<Segment>, HeaderVerdict)>,
    check: Check,
    observe: SegmentObserver,
) -> io::Result<(Replay, Scan)> {
    let mut replay = Replay { rest: segments, ..Replay::default() };
    loop {
        let (segment, header) = replay.next(dir)?;
        let footer_state = footer::read(&segment)?;
        let Some((next_segment, next)) = replay.rest.front() else {
            if let FooterState::Later(refusal) = footer_state {
                return Err(refusal.into());
            }
            if footer_state.for_segment(&header).is_some() {
                // A footer is written only after the next segment is durable. So there was a next segment, and it is missing now.
                return Err(replay.missing(dir, segment.number + 1).into());
            }
            let scan = replay.scan(&segment, &header, None)?;
            replay.check_size(&segment, &header, &scan)?;
            observe(&replay, &header, &scan)?;
            return Ok((replay, scan));
        };
        // If the next segment is missing or damaged, the next iteration of this loop returns the error.
        let end = match next {
            HeaderVerdict::Good(next) if [next_segment.number, next.number] == [segment.number + 1; 2] => {
                Some(next.stream)
            }
            _ => None,
        };
        let sealed = match (check, footer_state.for_segment(&header)) {
            (Check::LastSegment, Some(footer)) => replay.load_footer(&segment, &header, footer)?,
            (Check::LastSegment, None) => {
                lovebird_core::sometimes!("a segment without a valid footer is scanned in full");
                tracing::warn!(segment = %segment.path.display(), "the segment has no valid footer: reading all of it");
                false
            }
            (Check::Everything, _) => false,
        };
        if !sealed {
            let scan = replay.scan(&segment, &header, end)?;
            observe(&replay, &header, &scan)?;
        }
    }
}

/// Checks that all segments belong to the same log. The replay makes this check first, because a segment of another log proves nothing
/// about this log.
fn check_one_log(segments: &VecDeque<(Arc<Segment>, HeaderVerdict)>) -> Result<(), OpenError> {
    let mut first = None;
    for (segment, verdict) in segments {
        if let HeaderVerdict::Good(header) = verdict
            && *first.get_or_insert(header.log) != header.log
        {
            return Err(foreign(&segment.path, "belongs to another log than the first segment"));
        }
    }
    Ok(())
}

/// Reads the first frame of a segment. Returns `None` if the frame is invalid.
fn read_head(segment: &Segment, header: &SegmentHeader) -> io::Result<Option<Frame>> {
    let at = SEGMENT_HEADER_BYTES as u64;
    let mut start = [0; FRAME_HEADER_BYTES];
    if segment.file.read_at(at, &mut start)? < start.len() {
        return Ok(None);
    }
    let length = FRAME_HEADER_BYTES as u64 + Frame::payload_bytes(&start) as u64;
    let mut bytes = vec![0; length.min(segment.file.len()?) as usize];
    let read = segment.file.read_at(at, &mut bytes)?;
    bytes.truncate(read);
    let frame = Frame::decode(&bytes.into()).frame();
    let expected = (header.log, header.stream, header.sequence);
    Ok(frame.filter(|frame| (frame.header.log, frame.header.stream, frame.header.sequence) == expected))
}

/// Checks the header of a segment.
fn check_header(segment: &Segment, verdict: HeaderVerdict) -> Result<SegmentHeader, OpenError> {
    let path = &segment.path;
    match verdict {
        HeaderVerdict::Good(header) if header.number != segment.number => {
            Err(foreign(path, format!("holds segment {}: files were renamed or swapped", header.number)))
        }
        HeaderVerdict::Good(header) => Ok(header),
        HeaderVerdict::Damaged => {
            lovebird_core::sometimes!("a segment whose header is damaged is refused");
            let proof = "its header was synced before it got its name".to_owned();
            Err(OpenError::Damaged { path: path.clone(), offset: 0, proof, affected: Vec::new() })
        }
        HeaderVerdict::Version(version) => {
            let what = format!("a header of format version {version}");
            Err(OpenError::Version { path: path.clone(), offset: 0, what })
        }
        HeaderVerdict::Foreign => Err(foreign(path, "is not a log segment")),
    }
}

/// Reads and checks the header of a segment.
pub(crate) fn header(segment: &Segment) -> io::Result<SegmentHeader> {
    Ok(check_header(segment, segment::verdict(segment)?)?)
}

/// Fails if the disk could not read a sector that may contain acknowledged data. An unreadable sector is harmless only if the log never
/// wrote to this sector.
pub(crate) fn check_read(error: Option<io::Error>, scan: &Scan) -> io::Result<()> {
    match error {
        Some(error) if !scan.is_last => {
            Err(io::Error::new(error.kind(), format!("{error}: the disk is failing. {ADVICE}")))
        }
        Some(error) => {
            tracing::warn!(%error, "the disk cannot read an unused part of the log; no data is lost");
            Ok(())
        }
        None => Ok(()),
    }
}

/// Returns an error if the scan found a reason to refuse the segment. The error does not list the lost log indexes, but the caller can add
/// this list.
pub(crate) fn refusal(path: &Path, scan: &Scan) -> Option<OpenError> {
    let proof = match scan.tail {
        Tail::Later { at, version } => {
            let what = format!("a frame of format version {version}");
            return Some(OpenError::Version { path: path.into(), offset: at, what });
        }
        Tail::Damaged { proof: Some(at) } => {
            format!("the frame at byte {at} shows that these bytes had been synced")
        }
        Tail::Damaged { proof: None } => "the next segment shows that these bytes had been synced".to_owned(),
        _ if scan.frames.is_empty() => "its head was synced before it got its name".to_owned(),
        Tail::Clean | Tail::Torn { .. } => return None,
    };
    Some(OpenError::Damaged { path: path.into(), offset: scan.end, proof, affected: Vec::new() })
}

/// Creates the error for an operation that cannot be read although the checksum of its frame is right.
pub(crate) fn decode_error(path: &Path, offset: u64, error: DecodeError) -> OpenError {
    let path = path.into();
    match error {
        DecodeError::Unknown(what) => OpenError::Version { path, offset, what },
        DecodeError::Entry(error) => OpenError::Contradiction { path, offset, reason: error.to_string() },
    }
}

/// State of the log at the end of the segments that are already replayed.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) disk_states: SmallMap<GroupId, DiskState>,
    pub(crate) segments: VecDeque<Arc<Segment>>,
    /// Segments that are not replayed yet.
    rest: VecDeque<(Arc<Segment>, HeaderVerdict)>,
    pub(crate) log: u64,
    /// Stream offset and sequence of the next frame.
    pub(crate) stream: u64,
    pub(crate) sequence: u64,
    /// Whether the last segment contains an operation that [needs groups](Operation::needs_groups).
    pub(crate) needs_groups: bool,
}

impl Replay {
    /// Takes the next segment and checks that it begins where the previous one ends.
    fn next(&mut self, dir: &Path) -> io::Result<(Arc<Segment>, SegmentHeader)> {
        let (segment, verdict) = self.rest.pop_front().expect("a log that is replayed has a segment");
        if let Some(last) = self.segments.back()
            && segment.number != last.number + 1
        {
            let missing = last.number + 1;
            self.rest.push_front((segment, verdict));
            return Err(self.missing(dir, missing).into());
        }
        let header = match check_header(&segment, verdict) {
            Err(OpenError::Damaged { path, offset, proof, .. }) => {
                let affected = self.affected(Vec::new());
                return Err(OpenError::Damaged { path, offset, proof, affected }.into());
            }
            header => header?,
        };
        self.check_continuity(&segment, &header)?;
        self.needs_groups = false;
        Ok((segment, header))
    }

    fn check_continuity(&mut self, segment: &Segment, header: &SegmentHeader) -> Result<(), OpenError> {
        if self.segments.is_empty() {
            (self.log, self.stream, self.sequence) = (header.log, header.stream, header.sequence);
        }
        if (header.stream, header.sequence) != (self.stream, self.sequence) {
            let reason = format!(
                "it begins with frame {} at stream offset {}, but the previous segment ends before frame {} at {}",
                header.sequence, header.stream, self.sequence, self.stream
            );
            return Err(OpenError::Contradiction { path: segment.path.clone(), offset: 0, reason });
        }
        Ok(())
    }

    fn missing(&self, dir: &Path, number: u64) -> OpenError {
        OpenError::Missing { path: segment::path(dir, number), affected: self.affected(Vec::new()) }
    }

    fn damaged(&self, segment: &Segment, offset: u64, proof: String, later: Vec<Frame>) -> OpenError {
        lovebird_core::sometimes!("damage in the middle of the log is refused");
        OpenError::Damaged { path: segment.path.clone(), offset, proof, affected: self.affected(later) }
    }

    /// Returns the part of each group that may be lost. This part begins after the last replayed operation. The `later` frames and the
    /// heads of later segments show where the lost part ends.
    fn affected(&self, mut later: Vec<Frame>) -> Vec<LostRange> {
        let heads = self.rest.iter().filter_map(|(segment, verdict)| match verdict {
            // Ignore a head that cannot be read, because the log is refused anyway.
            HeaderVerdict::Good(header) => read_head(segment, header).ok().flatten(),
            _ => None,
        });
        later.extend(heads);
        damage::affected(&self.disk_states, &later)
    }

    /// Loads the data of the footer. Returns `false` if the head of the segment is invalid. The caller must then read the whole
    /// segment.
    fn load_footer(
        &mut self,
        segment: &Arc<Segment>,
        header: &SegmentHeader,
        footer: Footer,
    ) -> io::Result<bool> {
        let Some(head) = read_head(segment, header)? else { return Ok(false) };
        self.frame(segment, SEGMENT_HEADER_BYTES as u64, &head)?;
        if footer.version == FooterVersion::Groups {
            let listed: BTreeSet<GroupId> = footer.groups.iter().map(|listed| listed.group).collect();
            self.disk_states.retain(|group, _| listed.contains(group));
        }
        for listed in footer.groups {
            self.disk_states.entry(listed.group).or_default().apply_footer(listed);
        }
        (self.stream, self.sequence) = (footer.sealed.stream, footer.sealed.sequence);
        self.segments.push_back(segment.clone());
        Ok(true)
    }

    /// Reads a whole segment. If there is a next segment, `end` is the stream offset where the next segment begins.
    fn scan(&mut self, segment: &Arc<Segment>, header: &SegmentHeader, end: Option<u64>) -> io::Result<Scan> {
        let content = segment::content(segment)?;
        let scan = scan::scan(&content.bytes, SegmentBounds::new(header, &content, end));
        check_read(content.error, &scan)?;
        self.check_damage(segment, &content.bytes, header, &scan)?;
        for (offset, frame) in &scan.frames {
            self.frame(segment, *offset, frame)?;
        }
        self.stream = header.stream + (scan.end - SEGMENT_HEADER_BYTES as u64);
        self.sequence = header.sequence + scan.frames.len() as u64;
        self.segments.push_back(segment.clone());
        Ok(scan)
    }

    /// Refuses a last segment that was cut short, because the lost part may have held entries and votes. An earlier
    /// segment needs no such check: the header of the next one says where its frames end.
    fn check_size(&self, segment: &Segment, header: &SegmentHeader, scan: &Scan) -> io::Result<()> {
        let length = segment.file.len()?;
        match header.size {
            // The next frame overwrites a mark. So nothing was acknowledged behind a mark that is still there.
            Some(size) if length < size && !scan.marked => {
                let proof = format!("the file was cut from {size} to {length} bytes");
                Err(self.damaged(segment, scan.end.min(length), proof, Vec::new()).into())
            }
            _ => Ok(()),
        }
    }

    /// Returns an error if the segment is damaged.
    fn check_damage(
        &mut self,
        segment: &Arc<Segment>,
        bytes: &Bytes,
        header: &SegmentHeader,
        scan: &Scan,
    ) -> Result<(), OpenError> {
        let SegmentHeader { log, stream, .. } = *header;
        let proof = match refusal(&segment.path, scan) {
            None => return Ok(()),
            Some(OpenError::Damaged { proof, .. }) => proof,
            Some(refusal) => return Err(refusal),
        };
        // Replay the frames before the damage, to find out where the lost data begins.
        for (offset, frame) in &scan.frames {
            self.frame(segment, *offset, frame)?;
        }
        let end = stream + (scan.end - SEGMENT_HEADER_BYTES as u64);
        let later = scan::later_frames(bytes, scan.end, end, log);
        Err(self.damaged(segment, scan.end, proof, later))
    }

    fn frame(&mut self, segment: &Arc<Segment>, offset: u64, frame: &Frame) -> Result<(), OpenError> {
        let contradiction = |reason| OpenError::Contradiction { path: segment.path.clone(), offset, reason };
        let mut payload = frame.payload.clone();
        while !payload.is_empty() {
            let at = offset + (FRAME_HEADER_BYTES + frame.payload.len() - payload.len()) as u64;
            let (group, operation) =
                Operation::decode(&mut payload).map_err(|why| decode_error(&segment.path, at, why))?;
            let disk_state = self.disk_states.entry(group).or_default();
            match &operation {
                Operation::Checkpoint(checkpoint) if !self.segments.is_empty() => {
                    if disk_state.checkpoint() != checkpoint {
                        tracing::debug!(group, held = ?disk_state.checkpoint(), ?checkpoint, "a segment's head contradicts the log");
                        let reason = format!(
                            "the state of group {group} differs from the end of the previous segment; the two may \
                             come from different copies of one log"
                        );
                        return Err(contradiction(reason));
                    }
                }
                operation => disk_state
                    .apply(operation, segment, at + OPERATION_HEADER_BYTES as u64)
                    .map_err(contradiction)?,
            }
            self.needs_groups |= operation.needs_groups();
            if operation == Operation::Erase {
                self.disk_states.remove(&group);
            }
        }
        Ok(())
    }

    fn check_complete(&self, dir: &Path) -> Result<(), OpenError> {
        for (group, disk_state) in &self.disk_states {
            if let Some(missing) = disk_state.missing() {
                let (first, last) = (missing.start, missing.end - 1);
                return Err(OpenError::MissingEntries { dir: dir.into(), group: *group, first, last });
            }
        }
        Ok(())
    }
}
