//! Checks the reads of clients.

use bytes::Bytes;
use lovebird_core::service::context::Context;

use super::{Checker, Invariant};
use crate::trace::Stage;

/// A read that a client is about to send.
#[derive(Clone, Debug)]
pub struct ReadRequest {
    /// The kind of read, for counting.
    pub kind: &'static str,
    /// The client.
    pub client: u64,
    /// The encoded query.
    pub query: Bytes,
    /// The answer must have at least this log index.
    pub index_min: u64,
    /// If the answer has a lower log index, this invariant is broken.
    pub invariant: Invariant,
}

/// An answered read. At the end of the run, the replay compares the answer with the history.
#[derive(Clone, Debug)]
pub(crate) struct ReadResult {
    pub(crate) request: ReadRequest,
    pub(crate) index: u64,
    pub(crate) answer: Bytes,
    /// The context that the query had. Its time and version may be later than those of the record at `index`.
    pub(crate) context: Context,
}

impl Checker {
    /// Records the start of a read. Returns the number of the read.
    pub(crate) fn on_read(&self, request: &ReadRequest) -> u64 {
        let mut state = self.state();
        let query = state.formatters.query;
        state.begin_operation(request.client, request.kind, || query(&request.query))
    }

    /// Stores the context in which a replica answers a query. Returns the number for [`Checker::on_answer`].
    pub(crate) fn store_context(&self, context: Context) -> usize {
        let contexts = &mut self.state().query_contexts;
        contexts.push(context);
        contexts.len() - 1
    }

    /// Records the answer to a read, with the log index of the answer and the number of its context.
    pub(crate) fn on_answer(
        &self,
        number: u64,
        request: ReadRequest,
        index: u64,
        answer: Bytes,
        context: usize,
    ) {
        let mut state = self.state();
        let ReadRequest { kind, client, index_min, invariant, .. } = request;
        state.end_operation(client, number, Stage::Succeeded(index), |state| {
            (state.formatters.answer)(&answer)
        });
        *state.stats.reads.entry(kind.to_owned()).or_default() += 1;
        state.require(index >= index_min, invariant, || {
            format!(
                "a read ({kind}) of client {client} was answered from log index {index}, below its minimum of {index_min}"
            )
        });
        state.observe_index(index);
        let context = state.query_contexts[context].clone();
        state.answers.push(ReadResult { request, index, answer, context });
    }

    /// Records that a read failed. A failed read is not a violation.
    pub(crate) fn on_read_error(&self, number: u64, request: &ReadRequest, error: &dyn std::fmt::Display) {
        let mut state = self.state();
        state.end_operation(request.client, number, Stage::Failed, |_| error.to_string());
        state.stats.reads_failed += 1;
    }
}
