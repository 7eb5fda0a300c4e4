//! Checks the final log, after all faults are healed and all clients have stopped.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::commands::Way;
use super::reads::Answered;
use super::{Checker, Invariant, Seen};
use crate::service::{Applied, Name};

impl Seen {
    /// Checks that log indexes are consecutive from 1.
    fn check_gaps(&mut self) {
        let gaps: Vec<u64> =
            (1..).zip(self.records.keys()).filter(|(due, found)| due != *found).map(|(due, _)| due).collect();
        self.demand(gaps.is_empty(), Invariant::Consecutive, || {
            format!("no replica has applied log index {}", gaps[0])
        });
    }

    /// Compares the log with the results that clients got.
    fn check_outcomes(&mut self) {
        let mut broken = Vec::new();
        for (name, sent) in &self.commands {
            let Some((index, reply)) = &sent.acknowledged else { continue };
            let there = self.log_indexes.get(name);
            let record = self.records.get(index).filter(|record| record.name == *name);
            match record {
                None => broken.push((
                    Invariant::AcknowledgedIsKept,
                    format!(
                        "{name:?} was acknowledged with log index {index}, but the log has it at {there:?}"
                    ),
                )),
                Some(record) if record.reply != *reply => broken.push((
                    Invariant::AcknowledgedIsKept,
                    format!(
                        "the client got the reply {} for {name:?}, but the replicas replied {}",
                        (self.shown.reply)(reply),
                        (self.shown.reply)(&record.reply)
                    ),
                )),
                Some(_) => {}
            }
        }
        for (name, there) in &self.log_indexes {
            match self.commands.get(name) {
                Some(sent) if sent.acknowledged.is_some() || sent.doubtful => {}
                Some(sent) if sent.refused => broken.push((
                    Invariant::RefusedIsGone,
                    format!("{name:?} was reported as not committed, but it is at log index {there}"),
                )),
                _ => broken.push((
                    Invariant::RefusedIsGone,
                    format!("{name:?} is at log index {there}, but no client got a result that allows this"),
                )),
            }
        }
        self.demand_all(broken);
    }

    /// The log must contain the commands of each session in the order in which the client sent them.
    fn check_order(&mut self) {
        let mut last: BTreeMap<u64, (u64, Name)> = BTreeMap::new();
        let mut broken = Vec::new();
        for (index, record) in &self.records {
            let name = record.name;
            let Some(sent) = self.commands.get(&name) else { continue };
            let Way::Session(line) = sent.way else { continue };
            let before = last.insert(line.number, (sent.place, name));
            if let Some((place, before)) = before
                && place > sent.place
            {
                broken.push((
                    Invariant::SessionOrder,
                    format!("{name:?} was sent before {before:?}, but comes after it, at log index {index}"),
                ));
            }
        }
        self.demand_all(broken);
    }

    /// Checks each command whose client was told that the session has expired. After this answer to the client, the command must not be
    /// applied any more.
    fn check_expired(&mut self) {
        let mut broken = Vec::new();
        for (name, sent) in &self.commands {
            let (Some(expired), Some(index)) = (sent.expired, self.log_indexes.get(name)) else { continue };
            let later = self.commands.values().filter(|later| later.place > expired);
            let first = later.filter_map(|later| later.acknowledged.as_ref()).map(|told| told.0).min();
            if first.is_some_and(|first| first < *index) {
                broken.push((
                    Invariant::RefusedIsGone,
                    format!(
                        "{name:?} was reported as expired, but it is at log index {index}, after log index {first:?}, \
                         which was sent later"
                    ),
                ));
            }
        }
        self.demand_all(broken);
    }
}

impl Checker {
    /// Compares the final state of a replica with the history.
    pub fn settled(&self, node: u64, index: u64, digest: u64) {
        let mut seen = self.seen();
        seen.check_state(&format!("node {node}, at the end,"), index, digest);
    }

    /// Checks the log after all replicas have reached the same log index.
    pub fn rests(&self) {
        let mut seen = self.seen();
        seen.check_gaps();
        seen.check_outcomes();
        seen.check_order();
        seen.check_expired();
    }

    /// Compares a command in a node's log with the command that the replicas applied at the same log index.
    pub(crate) fn holds(&self, node: u64, index: u64, command: Option<Bytes>) {
        let mut seen = self.seen();
        let applied = seen.records.get(&index).map(|applied| applied.command.clone());
        if command.is_none() || command != applied {
            let shown = |bytes: Option<Bytes>| bytes.map(|bytes| (seen.shown.command)(&bytes));
            let sentence = format!(
                "the log of node {node} holds {:?} at log index {index}, but the replicas applied {:?}",
                shown(command),
                shown(applied)
            );
            seen.broken(Invariant::LogsMatch, vec![node], sentence);
        }
    }

    /// All applied commands and all answers, in the order of log indexes.
    pub(crate) fn history(&self) -> (Vec<Applied>, Vec<Answered>) {
        let mut seen = self.seen();
        let mut answers = std::mem::take(&mut seen.answers);
        answers.sort_by_key(|answered| answered.index);
        (seen.records.values().cloned().collect(), answers)
    }
}
