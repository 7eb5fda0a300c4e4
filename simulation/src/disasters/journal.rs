//! Records and counts what happens in a run.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex};

use madsim::time::TimeHandle;
use serde::{Deserialize, Serialize};

use crate::lock;

/// The result of a run.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) events: Vec<String>,
    pub(crate) counts: BTreeMap<String, u64>,
    /// The first invariant that was broken.
    pub(crate) broken: Option<String>,
}

/// The summary of a run in progress. Clones share it, so it outlasts a panic of the run.
#[derive(Clone, Default)]
pub(crate) struct Journal(Arc<Mutex<Summary>>);

impl Journal {
    pub(super) fn note(&self, text: impl Display) {
        let time_s = TimeHandle::current().elapsed().as_secs_f64();
        lock(&self.0).events.push(format!("{time_s:8.3} {text}"));
    }

    pub(super) fn count(&self, kind: &str) {
        *lock(&self.0).counts.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts an event, and notes it.
    pub(super) fn record(&self, kind: &str, text: impl Display) {
        self.count(kind);
        self.note(format_args!("[{kind}] {text}"));
    }

    pub(crate) fn fail(&self, text: impl Display) {
        lock(&self.0).broken.get_or_insert_with(|| text.to_string());
    }

    /// Fails if another task has found a broken invariant.
    pub(super) fn check(&self) -> Result<(), super::Broken> {
        lock(&self.0).broken.clone().map_or(Ok(()), |text| Err(text.into()))
    }

    pub(crate) fn summary(&self) -> Summary {
        lock(&self.0).clone()
    }
}
