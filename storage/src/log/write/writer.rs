//! The writer: puts queued operations into one frame, writes and syncs this frame, and calls the completions.
//!
//! [`Writer::step`] writes one frame. The driver decides when this method runs, and on which thread. A simulation can let time pass between
//! the two halves of a step.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use lovebird_core::planted::{self, Bug};

use super::cache::SharedCache;
use super::forward::Forwarder;
use super::pending_footer::PendingFooter;
use super::queue::{QueuedOperation, SharedState};
use super::removal::SegmentRemover;
use super::spare::SparePool;
use super::usage::Usage;
use crate::disk::{Disk, SECTOR_BYTES};
use crate::log::Options;
use crate::log::format::footer::{FooterVersion, SegmentEnd};
use crate::log::format::frame::{self, FRAME_HEADER_BYTES, FrameHeader};
use crate::log::format::operation::{OPERATION_HEADER_BYTES, Operation};
use crate::log::format::segment::{self, SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use crate::log::group::Group;
use crate::sync::{lock, read, write};

/// The writer keeps its buffer for the next frame, unless the buffer is larger than this size in bytes.
const BUFFER_BYTES_KEPT: usize = 16 << 20;

/// A segment is at least this many times as large as its head. Otherwise, thousands of checkpoints would leave no room in a small segment.
const HEADS_PER_SEGMENT: u64 = 4;

/// Appends frames to the end of the stream.
pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    log: u64,
    /// All segments, oldest first. The writer appends to the last one.
    segments: VecDeque<Arc<Segment>>,
    /// Offset of the next frame in the last segment.
    end: u64,
    /// Size of the last segment in bytes.
    capacity: u64,
    /// Stream offset and sequence of the next frame.
    stream: u64,
    sequence: u64,
    /// The same two numbers when this writer began with the last segment.
    begun: (u64, u64),
    /// Everything before this stream offset is synced.
    durable: u64,
    /// Whether a mark follows the last frame.
    marked: bool,
    /// Whether the last segment has old content after its frames.
    is_reused: bool,
    /// Whether the last segment contains an operation that [needs groups](Operation::needs_groups).
    needs_groups: bool,
    spares: SparePool,
    removal: SegmentRemover,
    usage: Usage,
    forwarder: Forwarder,
    cache: SharedCache,
    /// The segment before the last one, if its footer is not written yet.
    pending_footer: Option<PendingFooter>,
    /// Buffer for the next frame, and the offsets of the operations in this buffer.
    frame: BytesMut,
    operations_at: Vec<usize>,
}

/// A frame that is written but may not be durable yet.
pub(crate) struct WrittenFrame {
    /// The operations in the frame.
    batch: Vec<QueuedOperation>,
    /// Whether the frame must be synced before the next step.
    pub(crate) needs_sync: bool,
}

/// The position where the writer continues the stream.
pub(crate) struct StreamEnd {
    pub(crate) log: u64,
    pub(crate) segments: VecDeque<Arc<Segment>>,
    /// Offset of the next frame in the last segment, and the size of that segment.
    pub(crate) end: u64,
    pub(crate) capacity: u64,
    /// Stream offset and sequence of the next frame. All earlier frames are durable.
    pub(crate) stream: u64,
    pub(crate) sequence: u64,
    /// Whether a mark follows the last frame.
    pub(crate) marked: bool,
    /// Whether the last segment has old content after its frames.
    pub(crate) is_reused: bool,
    /// Whether the last segment contains an operation that [needs groups](Operation::needs_groups).
    pub(crate) needs_groups: bool,
    pub(crate) usage: Usage,
}

impl Writer {
    /// Creates a writer that continues an existing stream at `end`.
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, options: &Options, end: StreamEnd) -> Writer {
        let spares = SparePool::new(disk.clone(), dir.into(), options);
        Writer {
            removal: SegmentRemover::new(disk.clone(), dir.into(), options.drive, spares.stock()),
            forwarder: Forwarder::new(
                spares.affordable_bytes(),
                end.segments.back().map_or(0, |last| last.number),
            ),
            spares,
            usage: end.usage,
            cache: SharedCache::new(options.cache_bytes),
            disk,
            dir: dir.into(),
            log: end.log,
            segments: end.segments,
            end: end.end,
            capacity: end.capacity,
            stream: end.stream,
            sequence: end.sequence,
            begun: (end.stream, end.sequence),
            durable: end.stream,
            marked: end.marked,
            is_reused: end.is_reused,
            needs_groups: end.needs_groups,
            pending_footer: None,
            frame: BytesMut::new(),
            operations_at: Vec::new(),
        }
    }

    /// Creates a writer for a new stream, and writes the first segment.
    pub(crate) fn create(disk: Arc<dyn Disk>, dir: &Path, options: &Options, log: u64) -> io::Result<Writer> {
        let end = StreamEnd {
            log,
            segments: VecDeque::new(),
            end: 0,
            capacity: 0,
            stream: 0,
            sequence: 1,
            marked: false,
            is_reused: false,
            needs_groups: false,
            usage: Usage::default(),
        };
        let mut writer = Writer::new(disk, dir, options, end);
        writer.rotate(&[], 0)?;
        Ok(writer)
    }

    /// Writes queued operations as one frame, syncs it and calls the completions. Returns `false` if there was nothing to
    /// write.
    pub(crate) fn step(&mut self, shared: &SharedState) -> bool {
        let written = self.begin(shared);
        written.map(|written| self.complete(shared, written)).is_some()
    }

    /// The first half of a step: writes one frame of queued operations, and of entries that must be written forward. Returns `None` if
    /// there is nothing to write or the write failed.
    pub(crate) fn begin(&mut self, shared: &SharedState) -> Option<WrittenFrame> {
        let batch = shared.take();
        let copies = self.copies(shared, &batch);
        if batch.is_empty() && copies.is_empty() {
            return None;
        }
        if let Err(e) = self.write(shared, &copies, &batch) {
            shared.poison(&e.to_string(), batch);
            return None;
        }
        let needs_sync = !copies.is_empty() || self.needs_sync(&batch);
        Some(WrittenFrame { batch, needs_sync })
    }

    /// Returns the operations that write entries forward in the frame of this batch. A log that is closing or has failed copies nothing.
    fn copies(&mut self, shared: &SharedState, batch: &[QueuedOperation]) -> Vec<(Arc<Group>, Operation)> {
        if let damaged @ 1.. = shared.leave_request.swap(0, Ordering::SeqCst) {
            self.forwarder.leave(damaged);
        }
        if self.usage.groups() > 1 && purges(batch) {
            self.forwarder.segment_bytes = self.spares.affordable_bytes();
        }
        if shared.compact_request.swap(false, Ordering::SeqCst) {
            let current = self.active_segment().number;
            self.forwarder.compact(&mut self.usage, current, self.end);
        }
        let is_due = self.forwarder.is_due(&mut self.usage) || self.forwarder.leaves(self.segments[0].number);
        if !is_due || shared.check_writable().is_err() {
            return Vec::new();
        }
        let segments = (self.segments[0].number, self.active_segment().number);
        self.forwarder.plan(
            &mut self.usage,
            segments,
            batch.iter().map(|queued| queued.operation.bytes()).sum(),
            || self.disk.free_bytes(&self.dir),
        )
    }

    /// Whether the frame with this batch must be synced before the next step.
    fn needs_sync(&self, batch: &[QueuedOperation]) -> bool {
        // No caller waits until a commit index, a purge or a truncation is durable. So a frame with only such operations needs no sync of
        // its own: the next sync makes the frame durable. But a purge must be durable before the log removes the purged segments.
        let awaited =
            batch.iter().any(|pending| pending.done.is_some() && !bug_skips_sync(&pending.operation));
        let frees = purges(batch) && self.removable() > 0 && !planted::is(Bug::RemoveSegmentsEarly);
        awaited || frees
    }

    /// The second half of a step: syncs the frame if necessary and calls the completions.
    pub(crate) fn complete(
        &mut self,
        shared: &SharedState,
        WrittenFrame { batch, needs_sync }: WrittenFrame,
    ) {
        if needs_sync && let Err(e) = self.sync() {
            return shared.poison(&e.to_string(), batch);
        }
        for done in batch.into_iter().filter_map(|pending| pending.done) {
            done(Ok(()));
        }
        if let Err(e) = self.maintain(shared) {
            shared.poison(&e.to_string(), Vec::new());
        }
    }

    /// Writes the mark if it is missing. The driver calls this method when the log has no work.
    pub(crate) fn idle(&mut self, shared: &SharedState) {
        if let Err(e) = self.mark(shared) {
            shared.poison(&e.to_string(), Vec::new());
        }
    }

    /// Writes all queued operations and syncs them. The log calls this method once, after the queue has stopped accepting operations.
    pub(crate) fn finish(&mut self, shared: &SharedState) {
        while self.step(shared) {}
        if shared.failure().is_none()
            && let Err(e) = self.close(shared)
        {
            shared.poison(&e.to_string(), Vec::new());
        }
    }

    /// Writes a mark. A mark is a frame without operations. The mark says that everything before the mark is durable. Without the mark,
    /// damage at the end of an idle log would look like an unfinished write. The writer does not sync the mark, and no caller waits for it.
    /// The mark is in the cache of the operating system, so the mark survives the end of the process. The next sync makes the mark durable,
    /// unless the next frame overwrites the mark first.
    fn mark(&mut self, shared: &SharedState) -> io::Result<()> {
        let durable = self.durable == self.stream && shared.failure().is_none();
        // If the segment has no space for the mark, write no mark. A new segment only for the mark would cost too much.
        if durable && !self.marked && self.end + SECTOR_BYTES as u64 <= self.capacity {
            let segment = self.active_segment().clone();
            let mut mark = std::mem::take(&mut self.frame);
            frame::begin(&mut mark);
            self.put(&segment, &mut mark)?;
            self.frame = mark;
            self.marked = true;
        }
        Ok(())
    }

    /// Writes a mark and syncs everything.
    fn close(&mut self, shared: &SharedState) -> io::Result<()> {
        self.sync()?;
        self.mark(shared)?;
        let segment = self.active_segment();
        segment.file.sync_data().map_err(|e| failed("synced", segment, e))
    }

    /// Does maintenance. The writer calls the completions first, so that no caller waits for the maintenance.
    fn maintain(&mut self, shared: &SharedState) -> io::Result<()> {
        if let Some(pending_footer) = self.pending_footer.take() {
            pending_footer.seal();
        }
        if self.end > self.capacity / 4 {
            self.spares.begin((self.stream - self.begun.0) / (self.sequence - self.begun.1).max(1));
        }
        self.remove_segments(shared)
    }

    fn write(
        &mut self,
        shared: &SharedState,
        copies: &[(Arc<Group>, Operation)],
        batch: &[QueuedOperation],
    ) -> io::Result<()> {
        let copies = copies.iter().map(|(group, operation)| (group, operation));
        let operations = copies.chain(batch.iter().map(|queued| (&queued.group, &*queued.operation)));
        let mut frame = std::mem::take(&mut self.frame);
        frame::begin(&mut frame);
        self.operations_at.clear();
        for (group, operation) in operations.clone() {
            self.operations_at.push(frame.len());
            frame.reserve(operation.bytes());
            encode(group, operation, &mut frame);
        }
        let bytes = frame::padded(frame.len()) as u64;
        if self.end + bytes > self.capacity || self.forwarder.leaves(self.active_segment().number) {
            let mut groups = shared.groups();
            groups.retain(|group| group.id == 0 || read(&group.disk_state).exists());
            self.rotate(&groups, bytes)?;
        }
        let frame_at = self.end;
        let segment = self.active_segment().clone();
        self.write_frame(&segment, &mut frame)?;
        if frame.capacity() <= BUFFER_BYTES_KEPT {
            self.frame = frame;
        }
        for ((group, operation), at) in operations.zip(&self.operations_at) {
            let entries_at = frame_at + (at + OPERATION_HEADER_BYTES) as u64;
            write(&group.disk_state)
                .apply(operation, &segment, entries_at)
                .expect("queued operations were checked against the same numbering");
            self.usage.note(group, operation);
            self.needs_groups |= operation.needs_groups();
        }
        for queued in batch {
            queued.group.mark_written(queued.append, &queued.operation);
            self.cache.note(queued);
            self.forwarder.note_write(segment.number);
        }
        Ok(())
    }

    /// Appends a frame to the stream. The next frame will follow this frame.
    fn write_frame(&mut self, segment: &Segment, frame: &mut BytesMut) -> io::Result<()> {
        self.put(segment, frame)?;
        self.end += frame.len() as u64;
        self.stream += frame.len() as u64;
        self.sequence += 1;
        self.marked = false;
        Ok(())
    }

    /// Writes a frame at the end of the stream, but does not move the end. If the caller does not move the end afterwards, the next frame
    /// overwrites this frame.
    fn put(&self, segment: &Segment, frame: &mut BytesMut) -> io::Result<()> {
        let Writer { log, stream, sequence, durable, .. } = *self;
        frame::seal(frame, FrameHeader { log, sequence, stream, durable });
        let bytes = frame.len();
        if self.is_reused && self.end + (bytes + SECTOR_BYTES) as u64 <= self.capacity {
            // A sector of zeros shows where the log ends. Without it, a destroyed last frame would look like old content.
            frame.resize(bytes + SECTOR_BYTES, 0);
        }
        let written = segment.file.write_at(self.end, frame);
        frame.truncate(bytes);
        written.map_err(|e| failed("written", segment, e))
    }

    /// The segment to which the writer appends.
    fn active_segment(&self) -> &Arc<Segment> {
        self.segments.back().expect("a log always has a segment")
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.durable < self.stream {
            let segment = self.active_segment();
            segment.file.sync_data().map_err(|e| failed("synced", segment, e))?;
            self.durable = self.stream;
        }
        Ok(())
    }

    /// Begins a new segment with room for a frame of `bytes` bytes. First syncs the current segment. Then writes and syncs the head of the
    /// new segment. At the end, gives the new segment its final name.
    fn rotate(&mut self, groups: &[Arc<Group>], bytes: u64) -> io::Result<()> {
        self.sync()?;
        let mut head = BytesMut::new();
        frame::begin(&mut head);
        for group in groups {
            Operation::Checkpoint(read(&group.disk_state).checkpoint().clone()).encode(group.id, &mut head);
        }
        let number = self.segments.back().map_or(1, |last| last.number + 1);
        let need = (SEGMENT_HEADER_BYTES + frame::padded(head.len())) as u64 + bytes;
        let Writer { log, stream, sequence, .. } = *self;
        let version = if self.needs_groups { FooterVersion::Groups } else { FooterVersion::Plain };
        let pending_footer = self.segments.back().map(|full| {
            let sealed = SegmentEnd { log, number: full.number, stream, sequence };
            PendingFooter::new(full.clone(), sealed, self.end, version, groups)
        });

        let spare = self.spares.take(need.max(HEADS_PER_SEGMENT * head.len() as u64))?;
        lovebird_core::sometimes!(spare.reused, "a new segment reuses the file of a purged segment");
        let header =
            SegmentHeader { log, number, stream, sequence, reused: spare.reused, size: Some(spare.bytes) };
        let segment =
            Arc::new(Segment { number, path: segment::path(&self.dir, number), file: spare.file.clone() });
        spare.file.write_at(0, &header.encode()).map_err(|e| failed("written", &segment, e))?;
        (self.end, self.capacity) = (SEGMENT_HEADER_BYTES as u64, spare.bytes);
        (self.is_reused, self.begun) = (spare.reused, (stream, sequence));
        self.write_frame(&segment, &mut head)?;
        spare.file.sync_data().map_err(|e| failed("synced", &segment, e))?;
        self.disk.rename(&spare.path, &segment.path).map_err(|e| failed("named", &segment, e))?;
        self.disk.sync_dir(&self.dir).map_err(|e| failed("named", &segment, e))?;
        self.durable = self.stream;
        self.segments.push_back(segment);
        if let Some(full) = &pending_footer {
            self.usage.seal(full.segment_bytes());
        }
        self.forwarder.segment_bytes = self.spares.affordable_bytes();
        self.pending_footer = pending_footer;
        self.needs_groups = false;
        Ok(())
    }

    /// Returns the number of segments that can be removed. These are the oldest segments, and no group needs them.
    fn removable(&self) -> usize {
        let current = self.segments.back().map_or(0, |segment| segment.number);
        let needed = self.usage.by_oldest_segment().next().map_or(current, |(oldest, _)| oldest);
        self.segments.iter().take_while(|segment| segment.number < needed).count()
    }

    fn purges_are_durable(&self) -> bool {
        self.durable == self.stream || planted::is(Bug::RemoveSegmentsEarly)
    }

    fn remove_segments(&mut self, shared: &SharedState) -> io::Result<()> {
        // The purges and copies that have made a segment unnecessary must be durable before the log removes it. If there are segments to
        // remove, [`Writer::complete`] has already synced them.
        if self.segments.len() > 1 && self.purges_are_durable() {
            let is_early = planted::is(Bug::FreeSegmentEarly) && self.forwarder.is_due(&mut self.usage);
            for _ in 0..self.removable().max(is_early.into()) {
                self.usage.remove_oldest();
                let oldest = self.segments.pop_front().expect("a log always has a segment");
                lock(&shared.layout).segments.remove(&oldest.number);
                self.removal.add(oldest);
            }
        }
        self.publish(shared);
        self.removal.poll()
    }

    /// Tells the scrub about new segments and syncs.
    pub(crate) fn publish(&self, shared: &SharedState) {
        let mut layout = lock(&shared.layout);
        let new = self.segments.range(layout.segments.len()..);
        layout.segments.extend(new.map(|segment| (segment.number, Arc::downgrade(segment))));
        layout.durable = self.durable;
    }
}

/// Appends an operation to a frame.
fn encode(group: &Group, operation: &Operation, frame: &mut BytesMut) {
    match operation {
        // This planted bug replaces the truncation by an operation that changes nothing.
        Operation::TruncateAfter(_) if planted::is(Bug::ForgetTruncation) => {
            let committed = read(&group.disk_state).checkpoint().committed;
            Operation::Committed(committed).encode(group.id, frame);
        }
        _ => operation.encode(group.id, frame),
    }
}

/// Whether this batch contains a purge, a truncation or an erase. After such an operation, the log may be able to remove some segments.
fn purges(batch: &[QueuedOperation]) -> bool {
    let frees = |operation: &Operation| {
        matches!(operation, Operation::PurgeUpTo(_) | Operation::TruncateAfter(_) | Operation::Erase)
    };
    batch.iter().any(|pending| frees(&pending.operation))
}

/// Returns `true` if a planted bug is active for this operation. With this bug, the writer calls the completion before the operation is
/// durable.
fn bug_skips_sync(operation: &Operation) -> bool {
    match operation {
        Operation::Append(_) => planted::is(Bug::AcknowledgeBeforeSync),
        Operation::Vote(_) => planted::is(Bug::VoteBeforeSync),
        _ => false,
    }
}

fn failed(what: &str, segment: &Segment, error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{} could not be {what}: {error}", segment.path.display()))
}

const _: () = assert!(FRAME_HEADER_BYTES.is_multiple_of(8), "payloads begin aligned");
