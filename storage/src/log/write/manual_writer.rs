//! Lets a simulator run the writer step by step, so that simulated time can pass during a sync.
//! Each step has two halves.
//!
//! Together, the halves do the same as [`Writer::step`]. The first half writes the queued operations as one frame. The second half syncs
//! the frame and calls the completions. Between the two halves, all callers still wait for their results. If a crash happens at this time,
//! the frame may be lost or may survive. Operations that are queued during this time go into the next frame.

use std::sync::{Arc, Mutex};

use super::queue::SharedState;
use super::writer::{Writer, WrittenFrame};
use crate::sync::lock;

/// Runs the writer of a log. See [`crate::log::Log::open_manual`].
///
/// If you drop the `ManualWriter`, the log still accepts operations. But the log writes these operations only when you close the log.
pub struct ManualWriter {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) state: Arc<Mutex<ManualWriterState>>,
}

/// Next action for the owner of the [`ManualWriter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// A frame is written but not synced. Call [`ManualWriter::sync`] when the simulated disk has finished the sync.
    Sync,
    /// Nothing is left to write. Call [`ManualWriter::write`] when there is something to write.
    Idle,
    /// The log is closed, and all queued operations are written.
    End,
}

/// The writer and the state of its step.
pub(crate) struct ManualWriterState {
    /// `None` once the log is closed.
    writer: Option<Writer>,
    /// The frame that is written but not synced.
    written: Option<WrittenFrame>,
}

impl ManualWriter {
    /// Runs the first half of a step. If the written frame needs no sync, also runs the second half and begins the next step. If an earlier
    /// frame still waits for its sync, does nothing.
    pub fn write(&self) -> NextStep {
        let mut state = lock(&self.state);
        if self.shared.is_closing() {
            state.finish(&self.shared);
        }
        let ManualWriterState { writer: Some(writer), written } = &mut *state else { return NextStep::End };
        while written.is_none() {
            match writer.begin(&self.shared) {
                None => {
                    writer.idle(&self.shared);
                    return NextStep::Idle;
                }
                Some(frame) if frame.needs_sync => *written = Some(frame),
                Some(frame) => writer.complete(&self.shared, frame),
            }
        }
        NextStep::Sync
    }

    /// Runs the second half of a step: syncs the written frame and calls its completions. Does nothing if no frame waits for a sync.
    pub fn sync(&self) {
        lock(&self.state).sync(&self.shared);
    }
}

impl std::fmt::Debug for ManualWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ManualWriter").field("failure", &self.shared.failure()).finish_non_exhaustive()
    }
}

impl ManualWriterState {
    pub(crate) fn new(writer: Writer) -> ManualWriterState {
        ManualWriterState { writer: Some(writer), written: None }
    }

    fn sync(&mut self, shared: &SharedState) {
        if let (Some(writer), Some(written)) = (&mut self.writer, self.written.take()) {
            writer.complete(shared, written);
        }
    }

    /// Finishes the current step, writes all queued operations and closes the writer.
    pub(crate) fn finish(&mut self, shared: &SharedState) {
        self.sync(shared);
        if let Some(mut writer) = self.writer.take() {
            writer.finish(shared);
        }
    }
}
