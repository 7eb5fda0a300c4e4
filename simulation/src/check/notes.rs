//! What a scripted run adds to the trace and to the counts.

use std::fmt::Display;

use super::Checker;
use crate::trace::EventKind;

impl Checker {
    /// Adds a remark to the trace.
    pub(crate) fn note(&self, text: impl Display) {
        self.on_event(EventKind::Fault { kind: "note".into(), nodes: Vec::new() }, || text.to_string());
    }

    /// Counts something that a sweep should show to have happened.
    pub(crate) fn tally(&self, kind: &str) {
        *self.state().stats.changes.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts something, and adds it to the trace.
    pub(crate) fn record(&self, kind: &str, text: impl Display) {
        self.tally(kind);
        self.on_event(EventKind::Fault { kind: kind.to_owned().into(), nodes: Vec::new() }, || {
            text.to_string()
        });
    }

    /// An operator accepts that some replica may have applied this record. The replicas may then really differ there.
    pub(crate) fn on_risked_skip(&self, group: u32, index: u64) {
        self.state().risked.insert((group, index));
    }

    /// A replica of this group gets a build that changes history. The audit may find that, and keeps its finding for long.
    pub(crate) fn on_changed_history(&self, group: u32) {
        self.state().changed.insert(group);
    }

    /// Records a rescue or a restore. The new cluster may use the terms and the indexes of the old one again.
    pub(crate) fn on_new_cluster(&self) {
        for checker in self.further().iter().chain([self]) {
            let mut state = checker.state();
            state.leaders.clear();
            state.directories.clear();
            state.done.clear();
            state.risked.clear();
            state.changed.clear();
            state.versions.forget_cluster();
        }
    }
}
