//! Checks replays, past states, the outputs that subscribers follow, and the findings of the audit.

use bytes::Bytes;
use lovebird_core::ports::transport::Divergence;

use super::{Checker, Invariant};
use crate::service::{ApplyResult, Formatters};

/// A record with its reply and its events, as a subscriber received it. Command and reply are encoded, and empty for a wake.
#[derive(Debug)]
pub(crate) struct ReceivedOutput {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) time: u64,
    pub(crate) command: Bytes,
    pub(crate) reply: Bytes,
    pub(crate) events: Vec<u64>,
}

impl ReceivedOutput {
    fn is_same(&self, other: &ReceivedOutput, formatters: &Formatters) -> bool {
        (self.index, self.term, self.time) == (other.index, other.term, other.time)
            && (formatters.same_command)(&self.command, &other.command)
            && self.reply == other.reply
            && self.events == other.events
    }
}

impl Checker {
    /// Records that a replay has applied a record. The replicas must have applied it before, with the same result.
    pub(crate) fn on_replay(&self, node: u64, applied: &ApplyResult) {
        let mut state = self.state();
        let first = state.records.get(&applied.stamp.index);
        if !first.is_some_and(|first| first.is_same(applied, &state.formatters))
            && state.diverged.insert(node)
        {
            let first = state.records.get(&applied.stamp.index).map(|first| state.describe(first));
            let message = format!(
                "a replay on node {node} differs from the replicas at log index {}.\nthe replay applied {}\nthe replicas applied {}",
                applied.stamp.index,
                state.describe(applied),
                first.as_deref().unwrap_or("nothing")
            );
            state.report_odd_state(node, applied.stamp.index, message);
        }
    }

    /// Records the answer to a read of the state at `asked`. `found` is the log index that is stored in that state.
    pub(crate) fn on_past_state(&self, client: u64, asked: u64, found: u64, digest: u64) {
        let mut state = self.state();
        *state.stats.reads.entry("as of".to_owned()).or_default() += 1;
        state.require(found == asked, Invariant::History, || {
            format!("client {client} asked for the state at log index {asked}, and got that at {found}")
        });
        state.check_state(&format!("the past that client {client} has read"), found, digest);
    }

    /// Records that a client was told that the history begins only at `first`, after it has asked for the log index `asked`.
    pub(crate) fn on_past_not_kept(&self, client: u64, asked: u64, first: u64) {
        self.state().require(asked < first, Invariant::History, || {
            format!("client {client} was refused log index {asked}, but the history begins at {first}")
        });
    }

    /// Records that a subscriber has received an output, after it has asked for the record `next`.
    pub(crate) fn on_output(&self, subscriber: u64, next: u64, received: &ReceivedOutput) {
        let mut state = self.state();
        *state.stats.reads.entry("output".to_owned()).or_default() += 1;
        let expected =
            state.records.get(&next).map(|ApplyResult { stamp, command, reply, .. }| ReceivedOutput {
                index: next,
                term: stamp.term,
                time: stamp.time,
                command: command.clone(),
                reply: reply.clone(),
                events: stamp.events().collect(),
            });
        let is_right =
            expected.as_ref().is_some_and(|expected| expected.is_same(received, &state.formatters));
        state.require(is_right, Invariant::History, || {
            format!("subscriber {subscriber} got a wrong output for log index {next}.\ngot: {received:?}\nexpected: {expected:?}")
        });
    }

    /// Records what the audit of a node has found. Replicas that really differ have broken another invariant before.
    pub(crate) fn on_divergence(&self, group: u32, found: &Divergence) {
        let mut state = self.state();
        if !state.is_broken(None)
            && !state.changed.contains(&group)
            && state.risked.range((group, found.first)..=(group, found.last)).next().is_none()
        {
            state.report(
                Invariant::NoFalseAlarm,
                vec![found.node],
                format!("the audit reports a difference between equal replicas.\n{found:?}"),
            );
        }
    }
}
