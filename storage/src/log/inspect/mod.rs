//! Read-only inspection of a log. You can inspect a log while a node writes to it, after a crash, and on a read-only disk.
//!
//! - [`verify`] reads every segment completely. It uses the same checks as a node that opens the log, so it reports the same errors. Unlike
//!   a node, [`verify`] also compares the footers with the frames.
//! - [`Segments`] iterates over segments, frames, operations, entries and records. In each segment, the iteration stops at the first
//!   damaged frame. You can also use [`Segments`] for a log that a node cannot open.
//!
//! # Invariants
//!
//! 1. An inspection never creates, changes, removes or locks a file. For a [`Disk`](crate::Disk), an inspection calls only `open`, `exists`
//!    and `list`. For a file, it calls only `read_at` and `len`.
//! 2. An inspection never reports a concurrent write as damage. The inspection reports a problem only if two consecutive reads find the
//!    same problem.
//!
//! # How to tell concurrent writes from damage
//!
//! - A node appends frames only to the last segment. The only possible change to an earlier segment is its optional footer. A node removes
//!   the oldest segment first. So if a segment is missing but the segment before it exists, the missing segment was lost.
//! - A node may reuse the file of a removed segment while an inspection reads it. The node renames the file first. So the inspection
//!   reports a problem only if the segment still exists after the read.
//! - The last segment may grow during a read. The read may then find a new frame, but miss the frame before it. The new frame proves that
//!   the earlier frame had been synced, so the earlier frame seems to be damaged. The second read finds both frames, unless there is real
//!   damage.
//! - A node overwrites a mark with the next frame. A concurrent read may see a mix of both. This mix looks like damage.
//!   The second read finds the whole frame.
//! - A footer proves that a next segment exists. If the next segment got its name during a read, the read may find only the footer. The
//!   second read finds the segment, too.
//! - While a node is writing a frame, this frame looks like an unfinished write that a crash has left. The inspection reports such a frame
//!   as torn. This report is harmless.
//!
//! # What is not here
//!
//! An inspection repairs nothing. An inspection cannot find out whether a node is running, because it would need the node's lock for this.

// Checks a whole log.
mod report;
mod group;
mod verify;

// Iterates over the content of a log.
mod segments;
mod frames;

pub use frames::{Change, EntryView, FrameView, OperationView, RecordView};
pub(crate) use group::GroupView;
pub use report::{GroupReport, Report, Seal, SegmentReport, Verdict};
pub use segments::{SegmentView, Segments};
pub use verify::verify;
pub(crate) use verify::{Inspection, examine};
