//! Checks the final log, after all faults are healed and all clients have stopped.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::commands::ProposeMode;
use super::reads::ReadResult;
use super::{Checker, Invariant, State};
use crate::service::{ApplyResult, ProposalId};

impl State {
    /// Checks that log indexes are consecutive from 1.
    fn check_gaps(&mut self) {
        let gaps: Vec<u64> = (1..)
            .zip(self.records.keys())
            .filter(|(expected, found)| expected != *found)
            .map(|(expected, _)| expected)
            .collect();
        self.require(gaps.is_empty(), Invariant::Consecutive, || {
            format!("no replica has applied log index {}", gaps[0])
        });
    }

    /// Compares the log with the results that clients got.
    fn check_outcomes(&mut self) {
        let mut violations = Vec::new();
        for (name, sent) in &self.commands {
            let Some((index, reply)) = &sent.acknowledged else { continue };
            let actual = self.log_indexes.get(name);
            let record = self.records.get(index).filter(|record| record.name == Some(*name));
            match record {
                None => violations.push((
                    Invariant::AcknowledgedIsKept,
                    format!(
                        "{name} was acknowledged with log index {index}, but the log has it at {actual:?}"
                    ),
                )),
                Some(record) if record.reply != *reply => violations.push((
                    Invariant::AcknowledgedIsKept,
                    format!(
                        "the client got a wrong reply for {name}.\ngot: {}\nexpected: {}",
                        (self.formatters.reply)(reply),
                        (self.formatters.reply)(&record.reply)
                    ),
                )),
                Some(_) => {}
            }
        }
        for (name, actual) in &self.log_indexes {
            match self.commands.get(name) {
                Some(sent) if sent.acknowledged.is_some() || sent.is_unknown => {}
                Some(sent) if sent.refused => violations.push((
                    Invariant::RefusedIsGone,
                    format!("{name} was reported as not committed, but it is at log index {actual}"),
                )),
                _ => violations.push((
                    Invariant::RefusedIsGone,
                    format!("{name} is at log index {actual}, but no client got a result that allows this"),
                )),
            }
        }
        self.report_all(violations);
    }

    /// The log must contain the commands of each session in the order in which the client sent them.
    fn check_order(&mut self) {
        let mut last: BTreeMap<u64, (u64, ProposalId)> = BTreeMap::new();
        let mut violations = Vec::new();
        for (index, record) in &self.records {
            let Some(name) = record.name else { continue };
            let Some(sent) = self.commands.get(&name) else { continue };
            let ProposeMode::Session(session) = sent.mode else { continue };
            let before = last.insert(session.number, (sent.position, name));
            if let Some((position, before)) = before
                && position > sent.position
            {
                violations.push((
                    Invariant::SessionOrder,
                    format!("{name} was sent before {before}, but comes after it, at log index {index}"),
                ));
            }
        }
        self.report_all(violations);
    }

    /// Checks each command whose client was told that the session has expired. After this answer to the client, the command must not be
    /// applied any more.
    fn check_expired(&mut self) {
        let mut violations = Vec::new();
        for (name, sent) in &self.commands {
            let (Some(expired), Some(index)) = (sent.expired, self.log_indexes.get(name)) else { continue };
            let later = self.commands.values().filter(|later| later.position > expired);
            let first = later.filter_map(|later| later.acknowledged.as_ref()).map(|ack| ack.0).min();
            if first.is_some_and(|first| first < *index) {
                violations.push((
                    Invariant::RefusedIsGone,
                    format!(
                        "{name} was reported as expired, but it is at log index {index}, after log index {first:?}, \
                         which was sent later"
                    ),
                ));
            }
        }
        self.report_all(violations);
    }
}

impl Checker {
    /// Compares the final state of a replica with the history.
    pub fn check_final_state(&self, node: u64, index: u64, digest: u64) {
        let mut state = self.state();
        state.check_state(&format!("node {node}, at the end,"), index, digest);
    }

    /// Checks the log after all replicas have reached the same log index.
    pub fn check_final_log(&self) {
        let mut state = self.state();
        state.check_gaps();
        state.check_outcomes();
        state.check_order();
        state.check_expired();
    }

    /// Compares a command in a node's log with the command that the replicas applied at the same log index.
    pub(crate) fn check_log_record(&self, node: u64, index: u64, command: Option<Bytes>) {
        let mut state = self.state();
        let applied = state.records.get(&index).map(|applied| applied.command.clone());
        let both = command.as_ref().zip(applied.as_ref());
        if !both.is_some_and(|(held, applied)| (state.formatters.same_command)(held, applied)) {
            let text = |bytes: Option<Bytes>| bytes.map(|bytes| (state.formatters.command)(&bytes));
            let message = format!(
                "the log of node {node} holds a wrong record at log index {index}.\nheld: {:?}\napplied: {:?}",
                text(command),
                text(applied)
            );
            state.report(Invariant::LogsMatch, vec![node], message);
        }
    }

    /// All applied records and all answers, in the order of log indexes.
    pub(crate) fn history(&self) -> (Vec<ApplyResult>, Vec<ReadResult>) {
        let mut state = self.state();
        let mut answers = std::mem::take(&mut state.answers);
        answers.sort_by_key(|read| read.index);
        (state.records.values().cloned().collect(), answers)
    }
}
