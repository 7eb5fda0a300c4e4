//! Compares what the nodes and their clients have seen with a replay of the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use lovebird::check::engine::{Finding, Kind, Types};
use lovebird_core::service::detached::Outputs;
use lovebird_core::service::outline::Outline;

use super::trials::Trials;
use super::{Breach, compare};
use crate::check::Invariant;

const ADVICE: &str =
    "The service probably keeps something that its snapshot or its store lacks, or that a query changes.";

const ADVICE_AFTER_RISK: &str = "An earlier command was skipped at a risk. A command for `Need::Undoable` must change no later reply, event or timer.";

pub(super) fn compare(trials: &Trials<'_>) -> Result<(), Breach> {
    compare_records(trials)?;
    let mut wrong = wrong_answers(trials);
    if !wrong.is_empty() {
        let varying = trials.varying_queries();
        wrong.retain(|variant, _| !varying.contains(variant));
    }
    wrong.into_values().next().map_or(Ok(()), Err)
}

/// For a run that has waited for all timers.
pub(super) fn check_no_timer_is_left(Trials { group, usual, .. }: &Trials<'_>) -> Result<(), Breach> {
    match usual.steps.last().and_then(|step| step.next_wake) {
        Some(_) => {
            Err(Breach::new(Invariant::Timers, format!("A timer of {} has never rung.", group.label())))
        }
        None => Ok(()),
    }
}

fn compare_records(Trials { group, usual, .. }: &Trials<'_>) -> Result<(), Breach> {
    let history = group.history();
    let types = &group.family.types;
    for (record, step) in history.records.iter().zip(usual.steps.iter().skip(1)) {
        // A store repeats the outputs that some replica has computed before. They have no outlines.
        let is_computed = |outputs: &Outputs| outputs.events.is_empty() || !outputs.outlines.is_empty();
        let computed = record.outputs.iter().filter(|(_, outputs)| is_computed(outputs));
        let outputs = computed.map(|(node, outputs)| (node, compare::outputs(types, &step.outputs, outputs)));
        let states = record
            .states
            .iter()
            .filter_map(|(node, state)| Some((node, compare::states(types, step.state.as_ref()?, state))));
        if let Some((node, lines)) = outputs.chain(states).find(|(_, lines)| !lines.is_empty()) {
            let index = record.place.index;
            let headline = format!(
                "Node {node} (+) differs from a replay of the log (-) after record {index} of {}.",
                group.label()
            );
            let shown = format!("record {index}: {}", types.show_content(&record.content));
            let follows_risk = history.risked().first().is_some_and(|first| *first < index);
            let advice = if follows_risk { ADVICE_AFTER_RISK } else { ADVICE };
            let finding = Finding::new(Kind::Difference, headline).with_all(lines).with(shown).advise(advice);
            return Err(Breach::from(finding).at(&history, index));
        }
    }
    Ok(())
}

/// The first answer that the replay does not give, for each variant of the queries.
fn wrong_answers(trials: &Trials<'_>) -> BTreeMap<&'static str, Breach> {
    let Trials { group, usual, .. } = trials;
    let others = trials.other_outcomes();
    let history = group.history();
    let types = &group.family.types;
    let mut wrong = BTreeMap::new();
    for (index, step) in (0u64..).zip(&usual.steps) {
        for (query, read) in
            history.reads.get(&index).into_iter().flatten().filter(|(_, read)| !read.has_met_previous)
        {
            let expected = step.answers.get(query).map_or(&[][..], Vec::as_slice);
            let value = |answer: &Bytes| compare::value_of(types.answer, answer).unordered();
            let is_of_another_outcome = |answer: &Outline| {
                let mut steps =
                    others.iter().filter_map(|other| other.steps.get(index as usize)?.answers.get(query));
                steps.any(|answers| answers.contains(answer))
            };
            let unsettled = read.unsettled_answers.iter().map(value).filter(|it| !is_of_another_outcome(it));
            let mut answers = read.answers.iter().map(value).chain(unsettled);
            let Some(answer) = answers.find(|answer| !expected.contains(answer)) else { continue };
            let headline = format!(
                "A client has got another answer (+) than a replay gives (-) after record {index} of {}.",
                group.label()
            );
            let finding = Finding::new(Kind::Difference, headline)
                .with_all(
                    expected.iter().take(1).flat_map(|expected| compare::values("answer", expected, &answer)),
                )
                .with(format!("query: {}", Types::show(types.query, query)))
                .advise(ADVICE);
            let variant = compare::value_of(types.query, query).variant();
            wrong.entry(variant).or_insert_with(|| Breach::from(finding).at(&history, index));
        }
    }
    wrong
}
