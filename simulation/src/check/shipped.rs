//! What a run of a [shipped program](crate::shipped) tells the checker. Such a run has no ids in its commands, and
//! keeps its logs itself. It leaves the trace, the counts and the rules for nodes to the checker.

use super::{Checker, Invariant, Retention, Stats};
use crate::service::Formatters;
use crate::trace::{EventKind, Stage};

impl Checker {
    /// A checker that gets no values of the service.
    pub(crate) fn without_values(keep: Retention) -> Checker {
        let size = |bytes: &[u8]| format!("{} bytes", bytes.len());
        let formatters =
            Formatters { command: size, same_command: <[u8]>::eq, reply: size, query: size, answer: size };
        Checker::new(formatters, 0, keep)
    }

    /// Adds an event to the trace.
    pub(crate) fn on_event(&self, kind: EventKind, detail: impl FnOnce() -> String) {
        self.state().record_event(kind, |_| detail());
    }

    /// Records the start of a client's operation, and returns its number.
    pub(crate) fn begin_operation(
        &self,
        client: u64,
        kind: &'static str,
        detail: impl FnOnce() -> String,
    ) -> u64 {
        self.state().begin_operation(client, kind, detail)
    }

    pub(crate) fn end_operation(
        &self,
        client: u64,
        number: u64,
        stage: Stage,
        detail: impl FnOnce() -> String,
    ) {
        self.state().end_operation(client, number, stage, |_| detail());
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut Stats)) {
        change(&mut self.state().stats);
    }

    /// Adds lines to the message of the first violation, if there is one.
    pub(crate) fn extend_first_violation(&self, lines: &str) {
        if let Some(first) = self.state().stats.violations.first_mut() {
            first.message += lines;
        }
    }

    /// Reports what was found after the run as the first violation, because the others follow from it. `at_nanos` is
    /// the time of the record that shows it.
    pub(crate) fn on_verdict(&self, invariant: Invariant, message: String, at_nanos: Option<u64>) {
        let mut state = self.state();
        state.report_after_run(invariant, message);
        let violations = &mut state.stats.violations;
        violations.rotate_right(1);
        violations[0].at_nanos = at_nanos.unwrap_or(violations[0].at_nanos);
    }
}
