//! `tracing` spans that follow a command from its client to `apply`.
//!
//! A command's session and sequence number travel with it, into the log. They decide whether the command is sampled, and they are the
//! fields of its spans. So all processes sample the same commands, and no message needs more bytes.

use tracing::{Level, Span};

use crate::format::identity::NodeId;
use crate::format::record::{Number, records_in};

const TARGET: &str = "lovebird::command";

/// At the level `debug`, one of this many commands gets spans. At the level `trace`, all commands do.
const ONE_IN: u64 = 1024;

/// Whether any command gets spans. This check is cheap.
pub(crate) fn are_enabled() -> bool {
    tracing::span_enabled!(target: TARGET, Level::DEBUG)
}

fn is_sampled(Number { session, sequence, .. }: Number) -> bool {
    session != 0
        && (session.wrapping_add(sequence).is_multiple_of(ONE_IN)
            || tracing::span_enabled!(target: TARGET, Level::TRACE))
}

/// The client's span of a command. It lasts from the sending until the outcome.
#[derive(Debug)]
pub(crate) struct ProposeSpan {
    parent: Span,
    span: Span,
}

impl ProposeSpan {
    /// Remembers the caller's current span as the parent. Returns `None` if spans are off.
    pub(crate) fn prepare() -> Option<Box<Self>> {
        are_enabled().then(|| Box::new(ProposeSpan { parent: Span::current(), span: Span::none() }))
    }

    /// Called when the command gets its number.
    pub(crate) fn begin(&mut self, number: Number) {
        let Number { session, sequence, .. } = number;
        self.span = match is_sampled(number) {
            true => tracing::debug_span!(target: TARGET, parent: &self.parent, "propose", session, sequence),
            false => Span::none(),
        };
    }
}

/// Creates a node's spans for the sampled commands of a batch. They last from the arrival until the reply.
pub(super) fn replicate(node: NodeId, batch: &[u8]) -> Vec<Span> {
    if !are_enabled() {
        return Vec::new();
    }
    let numbers = records_in(batch).map_while(Result::ok).map(|record| record.number);
    let span = |Number { session, sequence, .. }| tracing::debug_span!(target: TARGET, parent: None, "replicate", session, sequence, node);
    numbers.filter(|number| is_sampled(*number)).map(span).collect()
}

/// Creates the span around `apply`, if the command is sampled.
pub(crate) fn apply(node: NodeId, number: Number, index: u64) -> Option<Span> {
    let Number { session, sequence, .. } = number;
    is_sampled(number)
        .then(|| tracing::debug_span!(target: TARGET, parent: None, "apply", session, sequence, node, index))
}
