//! Checks the commands that replicas apply, the requests that primaries execute, the snapshots that replicas restore, and the leader of
//! each term.

use super::{Checker, Invariant, Seen};
use crate::service::{Applied, Met, Name, Replica};
use crate::trace::What;

impl Seen {
    /// Compares a replica with the first replica that applied the same log index. Both replicas must have the same command, context, reply
    /// and state. Returns `true` if no other replica has applied this log index yet.
    fn compare(&mut self, node: u64, applied: Applied) -> bool {
        let index = applied.moment.index;
        let Some(first) = self.records.get(&index) else {
            self.first(node, applied);
            return true;
        };
        // After the first difference, the states usually differ at every later log index. So only the first difference of each replica is
        // reported.
        if !first.is_same(&applied) && !self.diverged.contains(&node) {
            let sentence = format!(
                "the replicas diverge at log index {index}: node {node} applied {}; earlier node {} applied {}",
                self.described(&applied),
                self.first_at.get(&index).copied().unwrap_or_default(),
                self.described(first)
            );
            self.diverged.insert(node);
            self.broken(Invariant::EqualStates, vec![node], sentence);
        }
        false
    }

    pub(super) fn described(&self, applied: &Applied) -> String {
        format!(
            "{} at {}, which replied {} and left the state {:016x}",
            (self.shown.command)(&applied.command),
            applied.moment,
            (self.shown.reply)(&applied.reply),
            applied.digest
        )
    }

    /// Stores the result of the first replica that applied this log index. Checks that the term and log time do not decrease. Checks that
    /// the log contains the command only once.
    fn first(&mut self, node: u64, applied: Applied) {
        let moment = applied.moment;
        if let Some(before) = self.records.get(&(moment.index - 1)).map(|record| record.moment) {
            self.demand(
                before.term <= moment.term && before.time <= moment.time,
                Invariant::Consecutive,
                || format!("node {node} applied {moment} after {before}: the term or the log time goes back"),
            );
        }
        if let Some(before) = self.log_indexes.insert(applied.name, moment.index) {
            let name = applied.name;
            self.broken(
                Invariant::Once,
                vec![node],
                format!("{name:?} is in the log twice, at {before} and at {}", moment.index),
            );
        }
        self.records.insert(moment.index, applied);
        self.first_at.insert(moment.index, node);
        self.tally.highest = self.tally.highest.max(moment.index);
    }

    /// Checks that a replica's state is equal to the state of the first replica that applied this log index.
    pub(super) fn check_state(&mut self, whose: &str, index: u64, digest: u64) {
        let first = match index {
            0 => Some(self.born),
            _ => self.records.get(&index).map(|record| record.digest),
        };
        if first != Some(digest) {
            let applied = match (first, self.first_at.get(&index)) {
                (None, _) => "no replica has applied this log index".to_owned(),
                (Some(first), None) => format!("the initial state is {first:016x}"),
                (Some(first), Some(node)) => format!("node {node} had {first:016x}"),
            };
            let sentence = format!("{whose} has the state {digest:016x} at log index {index}; {applied}");
            self.broken(Invariant::EqualStates, Vec::new(), sentence);
        }
    }

    /// Checks that each term has at most one leader.
    fn leader(&mut self, node: u64, term: u64) {
        let first = match self.leaders.get(&term) {
            Some(first) => *first,
            None => {
                self.leaders.insert(term, node);
                self.tally.terms += 1;
                node
            }
        };
        if first != node {
            let sentence = format!("nodes {first} and {node} both led in term {term}");
            self.broken(Invariant::OneLeader, vec![first, node], sentence);
        }
    }
}

impl Checker {
    /// Records that a replica has applied a command. Returns `true` if no other replica has applied this log index yet.
    pub fn applied(&self, replica: Replica, applied: Applied) -> bool {
        let mut seen = self.seen();
        let Replica { node, life, .. } = replica;
        let index = applied.moment.index;
        seen.note(What::Applied { node, life, index, digest: applied.digest }, |seen| {
            (seen.shown.command)(&applied.command)
        });
        let before = seen.lives.insert((node, life), index).unwrap_or(0);
        seen.demand(index == before + 1, Invariant::AppliedInOrder, || {
            format!("node {node} in run {life} applied log index {index} after {before}")
        });
        seen.compare_times(node, &applied);
        seen.compare(node, applied)
    }

    /// Records that a primary has executed a request. Only the leader of the term is allowed to execute requests. This rule also holds if
    /// the resulting command is never committed.
    pub fn executed(&self, replica: Replica, term: u64) {
        let mut seen = self.seen();
        let Replica { node, life, .. } = replica;
        seen.note(What::Executed { node, life, term }, |_| String::new());
        seen.tally.executed += 1;
        seen.leader(node, term);
    }

    /// `holds` says whether a replica's command has the right form for the model of the service (state machine or primary-backup). If
    /// `holds` is `false`, reports a violation.
    pub(crate) fn in_model(&self, node: u64, holds: bool, name: Name) {
        self.seen().demand(holds, Invariant::LogsMatch, || {
            format!("node {node} got {name:?} in the form of the other model")
        });
    }

    /// Compares the state and context of a primary with those of a replica. The primary executed a request on the state and context `met`.
    /// The replica applies the resulting command to `found`. `met` and `found` must be equal.
    pub(crate) fn met(&self, node: u64, name: Name, met: Met, found: Met) {
        self.seen().demand(met == found, Invariant::Fence, || {
            format!("{name:?} was executed on {met}, but node {node} applies it to {found}")
        });
    }

    /// Records that a replica has restored a snapshot. `captured` is the digest of the state from which the snapshot was taken. `digest` is
    /// the digest of the replica's state after it restored the snapshot.
    pub fn restored(&self, replica: Replica, index: u64, captured: u64, digest: u64) {
        let mut seen = self.seen();
        let Replica { node, life, .. } = replica;
        seen.note(What::Restored { node, life, index, digest }, |_| String::new());
        seen.tally.restores += 1;
        let before = seen.lives.insert((node, life), index).unwrap_or(0);
        seen.demand(index >= before, Invariant::AppliedInOrder, || {
            format!("node {node} in run {life} went back from log index {before} to a snapshot at {index}")
        });
        seen.check_state(&format!("the snapshot that node {node} restored"), index, captured);
        if captured != digest {
            let sentence = format!(
                "node {node} restored the snapshot of log index {index}, and its state is {digest:016x}, not \
                 {captured:016x}. Either the snapshot misses a part of the state, or the restore keeps some old state, or \
                 the digest depends on the order of a hash table"
            );
            seen.broken(Invariant::EqualStates, vec![node], sentence);
        }
    }

    /// Records that a node claims to lead in `term`.
    pub fn leads(&self, node: u64, term: u64) {
        self.seen().leader(node, term);
    }
}
