//! Puts off the checks that would follow each statement of a dump or of a migration.

use rusqlite::{Error, Result};

use super::{Session, foreign_keys, schema};

impl Session {
    pub(crate) fn changing_schema<T, E: From<Error>>(
        &self,
        work: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.admit_change()?;
        let is_nested = std::mem::replace(&mut self.shared.call().batches_schema, true);
        let result = work();
        self.shared.call().batches_schema = is_nested;
        if !is_nested && self.shared.call().is_schema_unsettled && self.admit().is_ok() {
            self.settle_schema().inspect_err(|_| self.roll_back())?;
        }
        result
    }

    pub(super) fn after_schema_change(&self, sql: &str) -> Result<()> {
        if !(self.shared.call().batches_schema && schema::can_settle_later(sql)) {
            return self.settle_schema();
        }
        self.shared.call().is_schema_unsettled = true;
        self.schema.borrow_mut().add(sql);
        self.forget_statements();
        Ok(())
    }

    /// This takes time for each table of the database.
    fn settle_schema(&self) -> Result<()> {
        schema::check(&self.raw).map_err(|error| self.judge(error))?;
        self.reload()?;
        // A savepoint within `changing_schema` can still go back to a schema that was never checked.
        let mut call = self.shared.call();
        call.is_schema_unsettled &= call.batches_schema;
        Ok(())
    }

    pub(crate) fn defer_foreign_keys(&self) -> Result<()> {
        self.admit_change()?;
        if self.shared.call().depth == 0 {
            return Ok(());
        }
        self.shared.call().defers_all = true;
        // The new generation also makes the outermost savepoint check the keys.
        self.forget_statements();
        self.must(self.raw.execute_batch("PRAGMA defer_foreign_keys = ON"))
    }

    /// Call this at the end of each savepoint.
    pub(super) fn end_deferral(&self) -> Result<()> {
        let is_outermost = self.shared.call().depth == 0;
        if is_outermost && std::mem::take(&mut self.shared.call().defers_all) {
            self.forget_statements();
            self.must(foreign_keys::reset_deferred(&self.raw))?;
        }
        Ok(())
    }
}
