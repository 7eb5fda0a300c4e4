//! Checks the reads of clients.

use bytes::Bytes;

use super::{Checker, Invariant};
use crate::trace::Stage;

/// A read that a client is about to send.
#[derive(Clone, Debug)]
pub struct Asked {
    /// The kind of read, for counting.
    pub kind: &'static str,
    /// The client.
    pub client: u64,
    /// The encoded query.
    pub query: Bytes,
    /// The answer must have at least this log index.
    pub least: u64,
    /// If the answer has a lower log index, this invariant is broken.
    pub promise: Invariant,
}

/// An answered read. At the end of the run, the replay compares the answer with the history.
#[derive(Clone, Debug)]
pub(crate) struct Answered {
    pub(crate) asked: Asked,
    pub(crate) index: u64,
    pub(crate) answer: Bytes,
}

impl Checker {
    /// Records the start of a read. Returns the number of the read.
    pub(crate) fn asks(&self, asked: &Asked) -> u64 {
        let mut seen = self.seen();
        let query = seen.shown.query;
        seen.operation(asked.client, asked.kind, || query(&asked.query))
    }

    /// Records the answer to a read, with the log index of the answer.
    pub(crate) fn read(&self, number: u64, asked: Asked, index: u64, answer: Bytes) {
        let mut seen = self.seen();
        let Asked { kind, client, least, promise, .. } = asked;
        seen.operated(client, number, Stage::Succeeded(index), |seen| (seen.shown.answer)(&answer));
        *seen.tally.reads.entry(kind.to_owned()).or_default() += 1;
        seen.demand(index >= least, promise, || {
            format!(
                "a read ({kind}) of client {client} was answered from log index {index}, below its minimum of {least}"
            )
        });
        seen.note_index(index);
        seen.answers.push(Answered { asked, index, answer });
    }

    /// Records that a read failed. A failed read is not a violation.
    pub(crate) fn read_failed(&self, number: u64, asked: &Asked, error: &dyn std::fmt::Display) {
        let mut seen = self.seen();
        seen.operated(asked.client, number, Stage::Failed, |_| error.to_string());
        seen.tally.reads_failed += 1;
    }
}
