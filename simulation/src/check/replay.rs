//! Replays the log on a new state machine. The new state machine must give the same replies and answers that clients got. The log already
//! contains the order of the commands. So this check of linearizability takes only linear time.

use bytes::Bytes;
use lovebird_core::service::context::Context;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::state_machine::StateMachine;

use super::reads::ReadResult;
use super::{Checker, Invariant};
use crate::service::{ApplyResult, decode_command, encode, is_same};
use crate::workload::{AnswerOf, QueryOf, Workload};

/// Maximum number of reported differences. After the first difference, most later states also differ.
const REPORTED_MAX: usize = 3;

/// Applies every record of the log again. Repeats each query at the log index of its answer.
pub(crate) fn replay<W: Workload>(checker: &Checker) {
    let (records, answers) = checker.history();
    let mut replay = Replay::<W> { machine: W::machine(), checker, reported: 0 };
    let mut answers = answers.into_iter().peekable();
    replay.answers(0, &mut answers);
    for record in &records {
        replay.apply(record);
        replay.answers(record.stamp.index, &mut answers);
        if replay.reported >= REPORTED_MAX {
            return;
        }
    }
    if let Some(read) = answers.next() {
        let ReadResult { request, index, .. } = read;
        let message = format!(
            "a read ({}) of client {} was answered from log index {index}, but the log ends before that",
            request.kind, request.client
        );
        checker.violation(Invariant::Linearizable, message);
    }
}

/// The state after the last record.
pub(crate) fn final_state<W: Workload>(checker: &Checker) -> W::Machine {
    let mut replay = Replay::<W> { machine: W::machine(), checker, reported: 0 };
    let records: Vec<ApplyResult> = checker.state().records.values().cloned().collect();
    records.iter().for_each(|record| replay.apply(record));
    replay.machine
}

/// Applies a record to another state machine. Returns the encoded reply, or `None` if the command cannot be decoded.
pub(super) fn apply_again<W: Workload>(
    machine: &mut W::Machine,
    context: &Context,
    record: &ApplyResult,
) -> Option<Bytes> {
    if record.name.is_none() {
        machine.wake(context);
        return Some(Bytes::new());
    }
    let command = decode_command::<W::Machine>(&record.command)?;
    Some(encode::<W::Machine>(&machine.apply(context, command.content)))
}

/// Repeats a read on another state machine. Returns the encoded answer, or `None` if the query cannot be decoded.
pub(super) fn ask_again<W: Workload>(machine: &W::Machine, read: &ReadResult) -> Option<Bytes> {
    let query = Values::<W::Machine>::decode::<QueryOf<W>>(&read.request.query).ok()?;
    Some(encode::<W::Machine>(&machine.query(&read.context, query)))
}

struct Replay<'a, W: Workload> {
    machine: W::Machine,
    checker: &'a Checker,
    reported: usize,
}

impl<W: Workload> Replay<'_, W> {
    fn report(&mut self, invariant: Invariant, message: String) {
        self.reported += 1;
        self.checker.violation(invariant, message);
    }

    fn apply(&mut self, record: &ApplyResult) {
        let index = record.stamp.index;
        let Some(reply) = apply_again::<W>(&mut self.machine, &record.context, record) else {
            let message = format!("the command at log index {index} cannot be decoded");
            return self.report(Invariant::LogsMatch, message);
        };
        let digest = W::digest(&self.machine);
        if reply != record.reply || digest != record.digest {
            let known = self.checker.describe(record);
            self.report(
                Invariant::EqualStates,
                format!(
                    "the replay of log index {index} gives another reply or state than the replicas had.\nThey applied {known}\n\
                     The state machine is not deterministic, or it keeps data outside its state."
                ),
            );
        }
    }

    fn answers(&mut self, index: u64, answers: &mut std::iter::Peekable<std::vec::IntoIter<ReadResult>>) {
        while let Some(read) = answers.next_if(|read| read.index <= index) {
            let Some(answer) = ask_again::<W>(&self.machine, &read) else { continue };
            if !is_same::<W::Machine, AnswerOf<W>>(&answer, &read.answer) {
                self.checker.state().wrong_read.get_or_insert_with(|| read.clone());
                let text = (self.checker.state().formatters.query)(&read.request.query);
                let (received, expected) =
                    (self.checker.show_answer(&read.answer), self.checker.show_answer(&answer));
                let ReadResult { request, index, .. } = read;
                self.report(
                    Invariant::Linearizable,
                    format!(
                        "client {} got a wrong answer to a read ({}) at log index {index}.\n\
                         query: {text}\ngot: {received}\nexpected: {expected}",
                        request.client, request.kind
                    ),
                );
            }
        }
    }
}

impl Checker {
    fn describe(&self, record: &ApplyResult) -> String {
        self.state().describe(record)
    }

    fn show_answer(&self, answer: &[u8]) -> String {
        (self.state().formatters.answer)(answer)
    }
}
