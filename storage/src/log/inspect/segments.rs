//! Iterates over the segments of a log. Returns the frames of each segment up to the first damage.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::frames::FrameView;
use super::report::Seal;
use crate::disk::Disk;
use crate::disk::stable_read::stable_read;
use crate::log::error::OpenError;
use crate::log::format::footer::{self, FooterState};
use crate::log::format::segment::{self, Segment, SegmentHeader};
use crate::log::recovery::replay;
use crate::log::recovery::scan::{self, Scan, SegmentBounds, Tail};
use crate::log::write::spare;

/// The segments of a log, oldest first. A node may write to the log during the iteration. At the start, the iterator makes a list of the
/// segments. If a node has removed a segment of this list in the meantime, the iterator skips this segment. If a node has removed even the
/// last segment of the list, the iterator continues with newer segments.
pub struct Segments<'a> {
    disk: &'a dyn Disk,
    dir: PathBuf,
    numbers: VecDeque<u64>,
    /// Names of files that a node has prepared as future segments.
    pub spares: Vec<String>,
    /// Names of files that do not belong to a log.
    pub foreign: Vec<String>,
    before: Option<PreviousSegment>,
}

/// The previous segment of the iteration.
struct PreviousSegment {
    number: u64,
    log: Option<u64>,
}

/// A segment and its valid frames.
#[derive(Clone, Debug)]
pub struct SegmentView {
    /// Number of the segment.
    pub number: u64,
    /// Path of the file.
    pub path: PathBuf,
    /// Size of the file.
    pub bytes: u64,
    /// Offset in the file where the frames end.
    pub bytes_used: u64,
    /// The frames before the first damaged or unfinished frame.
    pub frames: Vec<FrameView>,
    /// Says how the segment ends.
    pub seal: Seal,
    /// Number of bytes after the last frame that a node would remove when it opens the log. Only the last segment can have such bytes.
    pub torn_bytes: u64,
    /// Reasons why a node would refuse to open the log with this segment. The list also contains an error if the previous or the next
    /// segment is missing.
    pub problems: Vec<OpenError>,
}

impl<'a> Segments<'a> {
    /// Lists the segments of the log in `dir`.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn list(disk: &'a dyn Disk, dir: &Path) -> io::Result<Segments<'a>> {
        let (numbers, spares, foreign) = Default::default();
        let mut segments = Segments { disk, dir: dir.into(), numbers, spares, foreign, before: None };
        segments.fill()?;
        Ok(segments)
    }

    fn fill(&mut self) -> io::Result<()> {
        self.spares.clear();
        self.foreign.clear();
        for name in self.disk.list(&self.dir)? {
            match segment::number_of(&name) {
                Some(number) => self.numbers.push_back(number),
                None if spare::is_spare(&name) => self.spares.push(name),
                None => self.foreign.push(name),
            }
        }
        Ok(())
    }

    /// Whether the iterator has already returned all segments.
    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Inspects a segment of the list. Returns `None` if a node has removed the segment since the list was made.
    fn view(&self, number: u64) -> io::Result<Option<(SegmentView, Option<u64>)>> {
        let view = self.read(number);
        // A node may have reused the file during the read. But a node renames the file before it changes any byte.
        if self.exists(number)? { view } else { Ok(None) }
    }

    fn read(&self, number: u64) -> io::Result<Option<(SegmentView, Option<u64>)>> {
        let path = segment::path(&self.dir, number);
        let Some(file) = if_exists(self.disk.open(&path))? else { return Ok(None) };
        let segment = Arc::new(Segment { number, path, file });
        let mut view = SegmentView {
            number,
            path: segment.path.clone(),
            bytes: segment.file.len()?,
            bytes_used: 0,
            frames: Vec::new(),
            seal: Seal::Open,
            torn_bytes: 0,
            problems: Vec::new(),
        };
        view.problems.extend(self.missing_before(number)?);
        let header = match replay::header(&segment) {
            Ok(header) => header,
            Err(e) => {
                view.problems.push(refusal(e)?);
                return Ok(Some((view, None)));
            }
        };
        let (scan, refused) = self.scan(&segment, &header)?;
        view.problems.extend(refused);
        view.bytes_used = scan.end;
        view.frames = scan.frames.iter().map(|(offset, frame)| FrameView::new(*offset, frame)).collect();
        view.problems.extend(view.frames.iter().find_map(|frame| frame.decode_error(&segment.path)));
        // Read the length again. While the frames were read, a node may have sealed the segment and shortened the file.
        view.bytes = segment.file.len()?;
        self.check_end(&segment, &header, &scan, &mut view)?;
        Ok(Some((view, Some(header.log))))
    }

    /// Returns an error if the segment before this one is missing.
    fn missing_before(&self, number: u64) -> io::Result<Option<OpenError>> {
        let Some(before) = &self.before else { return Ok(None) };
        let next = segment::path(&self.dir, before.number + 1);
        // A node removes the oldest segment first. So if the previous segment still exists, the missing segment was lost. If the previous
        // segment does not exist either, a node has removed both segments.
        let lost = number != before.number + 1 && self.exists(before.number)?;
        Ok(lost.then_some(OpenError::Missing { path: next, affected: Vec::new() }))
    }

    fn exists(&self, number: u64) -> io::Result<bool> {
        self.disk.exists(&segment::path(&self.dir, number))
    }

    /// Reads the frames of a segment. If a node would refuse to open the log with this segment, also returns the reason.
    fn scan(&self, segment: &Segment, header: &SegmentHeader) -> io::Result<(Scan, Option<OpenError>)> {
        let end = self.end(segment.number, header)?;
        let read = || {
            let content = segment::content(segment)?;
            let scan = scan::scan(&content.bytes, SegmentBounds::new(header, &content, end));
            replay::check_read(content.error, &scan)?;
            let refused = replay::refusal(&segment.path, &scan);
            Ok((scan, refused))
        };
        stable_read(&segment.path, read, |(_, refused)| refused.clone())
    }

    /// Stream offset where a segment ends. The header of the next segment contains this offset.
    fn end(&self, number: u64, header: &SegmentHeader) -> io::Result<Option<u64>> {
        if self.numbers.front() != Some(&(number + 1)) {
            return Ok(None);
        }
        let path = segment::path(&self.dir, number + 1);
        let Some(file) = if_exists(self.disk.open(&path))? else { return Ok(None) };
        // If the next segment has an invalid header, ignore the error here. The iterator reports the error when it reaches the next
        // segment.
        let next = replay::header(&Segment { number: number + 1, path, file }).ok();
        Ok(next.filter(|next| next.log == header.log).map(|next| next.stream))
    }

    /// Finds out how the segment ends, and whether the next segment is missing.
    fn check_end(
        &self,
        segment: &Arc<Segment>,
        header: &SegmentHeader,
        scan: &Scan,
        view: &mut SegmentView,
    ) -> io::Result<()> {
        let footer_state = stable_read(&segment.path, || footer::read(segment), |_| None::<()>)?;
        let next = self.exists(segment.number + 1)?;
        if let FooterState::Later(refusal) = &footer_state
            && !next
            && self.numbers.is_empty()
        {
            view.problems.push(refusal.clone());
        }
        let footer = footer_state.for_segment(header);
        view.seal = match footer {
            Some(_) => Seal::Footer,
            None if next || !self.numbers.is_empty() => Seal::NoFooter,
            None => Seal::Open,
        };
        if let (Seal::Open, Tail::Torn { until }) = (view.seal, scan.tail) {
            view.torn_bytes = until - scan.end;
        }
        // A node removes the oldest segment first. So if this segment still exists and the next segment is missing, the next segment was
        // lost.
        if view.seal == Seal::Footer && self.numbers.is_empty() && !next && self.exists(segment.number)? {
            let path = segment::path(&self.dir, segment.number + 1);
            view.problems.push(OpenError::Missing { path, affected: Vec::new() });
        }
        Ok(())
    }
}

impl Iterator for Segments<'_> {
    type Item = io::Result<SegmentView>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let number = self.numbers.pop_front()?;
            match self.view(number) {
                Err(e) => return Some(Err(e)),
                // A node has removed the last segment of the list. A node never removes its newest segment, so there must be newer segments
                // now.
                Ok(None) if self.numbers.is_empty() => {
                    if let Err(e) = self.fill() {
                        return Some(Err(e));
                    }
                    self.numbers.retain(|newer| *newer > number);
                }
                Ok(None) => {}
                Ok(Some((mut view, log))) => {
                    let before = self.before.take().and_then(|before| before.log);
                    if let (Some(before), Some(log)) = (before, log)
                        && before != log
                    {
                        let reason = "belongs to another log than the previous segment".to_owned();
                        view.problems.push(OpenError::Foreign { path: view.path.clone(), reason });
                    }
                    self.before = Some(PreviousSegment { number, log: log.or(before) });
                    return Some(Ok(view));
                }
            }
        }
    }
}

impl fmt::Debug for Segments<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segments")
            .field("dir", &self.dir)
            .field("numbers", &self.numbers)
            .finish_non_exhaustive()
    }
}

/// Converts a "not found" error to `None`.
fn if_exists<T>(opened: io::Result<T>) -> io::Result<Option<T>> {
    match opened {
        Ok(found) => Ok(Some(found)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

/// Extracts an [`OpenError`] from an error. If the error contains no [`OpenError`], returns the error unchanged.
fn refusal(error: io::Error) -> io::Result<OpenError> {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<OpenError>()) {
        Some(refusal) => Ok(refusal.clone()),
        None => Err(error),
    }
}
