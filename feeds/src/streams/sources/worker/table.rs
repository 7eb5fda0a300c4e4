//! The worker's steps that depend on the rows of a table: resets, truncates and incomplete updates.
//!
//! All earlier batches are delivered when a step begins. A worker that was overtaken may read newer rows, but it can
//! stage nothing.

use lovebird_core::sometimes;

use super::{ERROR_BYTES_MAX, Worker};
use crate::delivery::outlets::Failure;
use crate::streams::sources::completion::{Completion, Edit, Next};
use crate::streams::sources::reader::Reader;
use crate::streams::sources::rows::Selection;
use crate::streams::sources::staging::{Advance, Change, Commands};
use crate::streams::sources::target::Writer;

impl Worker<'_> {
    /// Orders the reset that a connector has asked for. This always ends the worker.
    pub(super) async fn copy_again(&mut self, writer: &Writer, cause: String) -> Result<(), Failure> {
        // Without a position, a reset would only lead to the same read again.
        if writer.rows().is_none() || self.entry.position.is_none() {
            return Err(Failure::Lost(cause));
        }
        let mut text = format!("the source has reset itself: {cause}");
        text.truncate(text.floor_char_boundary(ERROR_BYTES_MAX));
        if !self
            .change_if_supported(Change::CopyAgain { expected: self.entry.expected(), cause: text })
            .await?
        {
            return Err(Failure::Lost(cause));
        }
        tracing::warn!(source = self.source.name, "a source resets itself: {cause}");
        Err(Failure::Moved)
    }

    /// Stages the commands that announce a reset, and marks all present rows as stale. Does nothing and returns `false`
    /// if the target is no table, if the copy might never end, or if a node could take over that does not know the marks.
    pub(super) async fn mark_rows_stale(
        &mut self,
        writer: &Writer,
        commands: &Commands,
    ) -> Result<bool, Failure> {
        let Some(rows) = writer.rows().filter(|_| self.source.reports_end_of_copy) else { return Ok(false) };
        let advance = Advance::MarkStale { through: rows.last_indexes().await? };
        self.change_if_supported(self.next_batch(writer, commands, advance)?).await
    }

    /// In a log that has become shorter, new rows would get versions that count as stale.
    pub(super) async fn check_stale_marks(&self, writer: &Writer) -> Result<(), Failure> {
        let is_copying = !self.entry.stale_through.is_empty() && !self.entry.must_announce;
        let Some(rows) = writer.rows().filter(|_| is_copying) else { return Ok(()) };
        sometimes!("a new worker continues the reset of a table");
        for (group, index) in (0..).zip(rows.last_indexes().await?) {
            if index < self.stale_through(group) {
                return Err(Failure::Lost(format!(
                    "group {group} of its table has lost records during a reset"
                )));
            }
        }
        Ok(())
    }

    /// A reshape splits group `n` of `count` into `n`, `n + count` and so on. These continue at its last log index, and
    /// their rows keep their versions.
    fn stale_through(&self, group: u32) -> u64 {
        let marks = &self.entry.stale_through;
        marks[group as usize % marks.len()]
    }

    /// The marks stay until the end. So after a crash, the next worker deletes the rest.
    pub(super) async fn delete_stale_rows(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        for group in 0..writer.groups() {
            self.delete_rows(writer, group, Selection::WrittenThrough(self.stale_through(group))).await?;
        }
        self.stage(writer, &Commands::new(), Advance::Swept).await
    }

    /// The position stays. So after a crash, the next worker reads the truncate again, and deletes the rest.
    pub(super) async fn delete_all_rows(&mut self, writer: &mut Writer) -> Result<(), Failure> {
        for group in 0..writer.groups() {
            self.delete_rows(writer, group, Selection::All).await?;
        }
        Ok(())
    }

    async fn delete_rows(
        &mut self,
        writer: &mut Writer,
        group: u32,
        selection: Selection,
    ) -> Result<(), Failure> {
        while let Some(rows) = writer.rows() {
            let deletes = rows.next_deletes(group, selection).await?;
            if deletes.is_empty() {
                break;
            }
            self.stage(writer, &deletes, Advance::Stay).await?;
            writer.deliver(self.entry.batch.number, deletes).await?;
        }
        Ok(())
    }

    /// Stages and delivers all parts of a batch but the last one, whose commands it returns.
    pub(super) async fn complete(
        &mut self,
        reader: &Reader<'_>,
        writer: &mut Writer,
        edits: Vec<Edit>,
        advance: &Advance,
    ) -> Result<Commands, Failure> {
        let mut completion = Completion::new(edits, writer.groups());
        loop {
            let mut rows = writer.rows().expect("only the source of a table has edits");
            let (commands, position) = loop {
                match reader.complete(&mut completion).await? {
                    Next::LookUp(needed) => {
                        sometimes!("a source completes an update from the stored row");
                        completion.add_stored(rows.look_up(needed).await?);
                    }
                    Next::Part { commands, position } => break (commands, position),
                    Next::LastPart(commands) => return Ok(commands),
                }
            };
            self.stage(writer, &commands, advance.only_to(position)).await?;
            writer.deliver(self.entry.batch.number, commands).await?;
        }
    }
}
