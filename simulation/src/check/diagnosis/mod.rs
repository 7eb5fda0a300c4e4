//! After a run, finds out whether the user's service is deterministic, and why its states differ.
//!
//! A read of the clock does no harm if its value only reaches a log line. So this module looks for the effect of a read. It replays the log
//! on new state machines, and changes one [`Condition`] in each such trial. If the results change, too, the service depends on that
//! condition. The trials run outside the simulated cluster, so they do not change the run of a seed.

pub(crate) mod condition;
pub(crate) mod trial;

use lovebird::check::engine::diff::{abridge, diff};

use super::{Checker, Invariant};
use crate::service::{ApplyResult, Formatters};
use crate::workload::Workload;
use condition::Condition;
use trial::{Step, Trials};

/// Follows a report whose states look equal, although they behave differently.
const HIDDEN_FIELD: &str = "To see fields that the snapshot lacks, derive `Debug` for the state, and add this to the workload:\n  \
    fn describe(machine: &Self::Machine) -> String { format!(\"{machine:#?}\") }";

/// The first state of a group that differed from that of the first replica.
pub(super) struct OddState {
    node: u64,
    index: u64,
    /// The message of the violation.
    message: String,
    /// The state as text. The checker does not know the user's types, so the wrapper adds it.
    text: Option<String>,
}

/// Examines the service of each group. Reports the first cause that it finds, before all other violations.
pub(crate) fn diagnose<W: Workload>(run: &Checker, seed: u64) {
    for checker in [run.clone()].into_iter().chain(run.further()) {
        let records: Vec<ApplyResult> = checker.state().records.values().cloned().collect();
        if records.is_empty() {
            continue;
        }
        let wrong_read = checker.state().wrong_read.take();
        let formatters = run.state().formatters;
        let states_differ = wrong_read.is_some() || run.state().is_broken(Some(Invariant::EqualStates));
        let trials = &Trials::of::<W>(seed, wrong_read);
        if let Some((condition, count)) = find_cause(trials, &records, states_differ) {
            let group = if checker.group == 0 { String::new() } else { format!("group {}: ", checker.group) };
            return run.on_cause(group + &explain(trials, &records[..count], condition, formatters));
        }
        let odd = checker.state().odd_state.take();
        odd.into_iter().for_each(|odd| add_diff(run, trials, &records, odd));
    }
}

/// Returns the condition on which the service depends, and the number of records after which this shows.
fn find_cause(trials: &Trials, records: &[ApplyResult], states_differ: bool) -> Option<(Condition, usize)> {
    let usual = trials.steps(records, Condition::Usual);
    let effect = |condition| {
        let steps = trials.steps(records, condition);
        let count = usual.iter().zip(&steps).position(|(usual, step)| usual != step)?;
        // A correct service may call madsim, which panics outside a simulation.
        (condition != Condition::RealWorld || steps[count].is_ok()).then_some((condition, count))
    };
    // Two trials clear a correct service, because the real world also has other random numbers and hash tables.
    if !states_differ {
        [Condition::Clock, Condition::RealWorld].into_iter().find_map(effect)?;
    }
    Condition::ALL.into_iter().find_map(effect)
}

/// Describes how `condition` changes the result of the last of `records`.
fn explain(trials: &Trials, records: &[ApplyResult], condition: Condition, formatters: Formatters) -> String {
    let (code, place) = match records.last() {
        None => ("the initial state", "before the first command".to_owned()),
        Some(ApplyResult { name, stamp, command, .. }) => (
            if name.is_some() { "`apply`" } else { "`wake`" },
            format!("at log index {}, after {}", stamp.index, abridge(&(formatters.command)(command))),
        ),
    };
    let (usual, usual_state) = trials.end(records, Condition::Usual);
    let (changed, changed_state) = trials.end(records, condition);
    let answers_differ = matches!((&usual, &changed), (Ok(usual), Ok(changed)) if usual.answer != changed.answer && usual.reply == changed.reply && usual.digest == changed.digest);
    let code = if answers_differ { "`query`, or a field that only `query` reads," } else { code };
    let mut lines =
        vec![condition.finding(code), format!("A replay (-) and {} (+) differ {place}:", condition.trial())];
    let fields =
        if usual.is_ok() && changed.is_ok() { diff(&usual_state, &changed_state) } else { Vec::new() };
    let is_hidden = fields.is_empty() && condition == Condition::Restored;
    lines.extend(fields);
    for ((name, usual), (_, changed)) in
        outputs(&usual, formatters).iter().zip(&outputs(&changed, formatters))
    {
        if usual != changed {
            lines
                .extend([format!("- {name}: {}", abridge(usual)), format!("+ {name}: {}", abridge(changed))]);
        }
    }
    lines.push(condition.remedy().to_owned());
    lines.extend(is_hidden.then(|| HIDDEN_FIELD.to_owned()));
    lines.join("\n")
}

/// The results of a step beside the state, each with its name.
fn outputs(step: &Step, formatters: Formatters) -> Vec<(&'static str, String)> {
    match step {
        Ok(effects) => vec![
            ("panic", "none".to_owned()),
            ("reply", (formatters.reply)(&effects.reply)),
            ("answer", effects.answer.as_ref().map(|answer| format!("{answer:?}")).unwrap_or_default()),
            ("events", effects.events.join(", ")),
            ("next wake", format!("{:?}", effects.next_wake)),
        ],
        Err(panic) => vec![("panic", panic.clone())],
    }
}

/// Adds to the violation of `odd` how this state differs from a replay. No trial explains it, for example if `restore` keeps old data.
fn add_diff(run: &Checker, trials: &Trials, records: &[ApplyResult], odd: OddState) {
    let OddState { node, index, message, text } = odd;
    let count = records.partition_point(|record| record.stamp.index <= index);
    let (Some(text), (Ok(_), replayed)) = (text, trials.end(&records[..count], Condition::Usual)) else {
        return;
    };
    let fields = diff(&replayed, &text).join("\n");
    let violations = &mut run.state().stats.violations;
    if let Some(violation) = violations.iter_mut().find(|violation| violation.message.ends_with(&message))
        && !fields.is_empty()
    {
        let end_of_sentence = violation.message.find('\n').unwrap_or(violation.message.len());
        violation
            .message
            .insert_str(end_of_sentence, &format!("\nA replay (-) and node {node} (+) differ:\n{fields}"));
    }
}

impl super::State {
    /// Reports that a state machine of `node` differs from the first replica at the log index `index`.
    pub(super) fn report_odd_state(&mut self, node: u64, index: u64, message: String) {
        self.odd_state.get_or_insert_with(|| OddState { node, index, message: message.clone(), text: None });
        self.report(Invariant::EqualStates, vec![node], message);
    }
}

impl Checker {
    /// Offers the text of the state that the caller has just reported. Calls `describe` only for the first state that differs.
    pub(crate) fn offer_state(&self, describe: impl FnOnce() -> String) {
        let odd = self.state().odd_state.take_if(|odd| odd.text.is_none());
        if let Some(odd) = odd {
            let text = Some(describe());
            self.state().odd_state = Some(OddState { text, ..odd });
        }
    }

    /// Reports a cause as the first violation, because the others follow from it.
    fn on_cause(&self, message: String) {
        let mut state = self.state();
        state.report_after_run(Invariant::EqualStates, message);
        let violations = &mut state.stats.violations;
        let at_nanos = violations[0].at_nanos;
        violations.rotate_right(1);
        violations[0].at_nanos = at_nanos;
    }
}
