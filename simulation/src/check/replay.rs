//! Replays the log on a new state machine. The new state machine must give the same replies and answers that clients got. The log already
//! contains the order of the commands. So this check of linearizability takes only linear time.

use std::time::SystemTime;

use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;

use super::reads::Answered;
use super::{Checker, Invariant};
use crate::service::{Applied, Tagged, encode};
use crate::workload::{CommandOf, QueryOf, Workload};

/// Maximum number of reported differences. After the first difference, most later states also differ.
const REPORTED_MAX: usize = 3;

/// Applies every record of the log again. Repeats each query at the log index of its answer.
pub(crate) fn replay<W: Workload>(checker: &Checker) {
    let (records, answers) = checker.history();
    let mut replay = Replay::<W> {
        machine: W::machine(),
        context: Context::for_test(0, SystemTime::UNIX_EPOCH),
        checker,
        reported: 0,
    };
    let mut answers = answers.into_iter().peekable();
    replay.answers(0, &mut answers);
    for record in &records {
        replay.apply(record);
        replay.answers(record.moment.index, &mut answers);
        if replay.reported >= REPORTED_MAX {
            return;
        }
    }
    if let Some(answered) = answers.next() {
        let Answered { asked, index, .. } = answered;
        let sentence = format!(
            "a read ({}) of client {} was answered from log index {index}, but the log ends before that",
            asked.kind, asked.client
        );
        checker.violation(Invariant::Linearizable, sentence);
    }
}

struct Replay<'a, W: Workload> {
    machine: W::Machine,
    /// The context of the last record.
    context: Context,
    checker: &'a Checker,
    reported: usize,
}

impl<W: Workload> Replay<'_, W> {
    fn report(&mut self, invariant: Invariant, sentence: String) {
        self.reported += 1;
        self.checker.violation(invariant, sentence);
    }

    fn apply(&mut self, record: &Applied) {
        let index = record.moment.index;
        let Ok(command) = Bincode::decode::<Tagged<CommandOf<W>>>(&record.command) else {
            return self
                .report(Invariant::LogsMatch, format!("the command at log index {index} cannot be decoded"));
        };
        let said = format!("{:?}", command.content);
        self.context = record.context.clone();
        let reply = encode(&self.machine.apply(&self.context, command.content));
        let digest = W::digest(&self.machine);
        if reply != record.reply || digest != record.digest {
            let known = self.checker.describe(record);
            self.report(
                Invariant::EqualStates,
                format!(
                    "the replay of log index {index}, {said}, gives another reply or state: {digest:016x}. The replicas applied \
                     {known}. The state machine is not deterministic, or it keeps data outside its state"
                ),
            );
        }
    }

    fn answers(&mut self, index: u64, answers: &mut std::iter::Peekable<std::vec::IntoIter<Answered>>) {
        while let Some(answered) = answers.next_if(|answered| answered.index <= index) {
            let Ok(query) = Bincode::decode::<QueryOf<W>>(&answered.asked.query) else { continue };
            let said = format!("{query:?}");
            let answer = encode(&self.machine.query(&self.context, query));
            if answer != answered.answer {
                let (given, due) =
                    (self.checker.show_answer(&answered.answer), self.checker.show_answer(&answer));
                let Answered { asked, index, .. } = answered;
                self.report(
                    Invariant::Linearizable,
                    format!(
                        "client {} asked {said} ({}) and got {given} from log index {index}, but the replay gives {due}",
                        asked.client, asked.kind
                    ),
                );
            }
        }
    }
}

impl Checker {
    fn describe(&self, record: &Applied) -> String {
        self.seen().described(record)
    }

    fn show_answer(&self, answer: &[u8]) -> String {
        (self.seen().shown.answer)(answer)
    }
}
