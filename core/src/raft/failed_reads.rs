//! Keeps the reason why the log or a snapshot could not be read. openraft would bury it in a text of its own.

use std::io;
use std::sync::{Arc, Mutex};

use crate::ports::runtime::{Signal, lock};

#[derive(Default)]
pub(super) struct FailedReads {
    first: Mutex<Option<(io::ErrorKind, String)>>,
    /// Calls the scrub, if the node has one.
    pub(super) scrub: Option<Arc<Signal>>,
}

impl FailedReads {
    pub(super) fn new(scrub: Option<Arc<Signal>>) -> Self {
        FailedReads { first: Mutex::default(), scrub }
    }

    /// Called with an error that will stop consensus.
    pub(super) fn note(&self, error: &io::Error) {
        lock(&self.first).get_or_insert_with(|| (error.kind(), error.to_string()));
    }

    pub(super) fn first(&self) -> Option<io::Error> {
        lock(&self.first).clone().map(|(kind, text)| io::Error::new(kind, text))
    }
}
