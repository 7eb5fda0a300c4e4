//! `replay` and `explain`: show one run.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::shrink::size;
use super::subprocess::{RunOptions, run_in_subprocess};
use super::{Failure, PlanSelector, SavedPlan, Verdict};
use crate::check::{Invariant, Stats};
use crate::plan::Plan;
use crate::run::{Outcome, Scenario};
use crate::trace::explain::{Heading, page};
use crate::trace::{Event, EventKind};

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    #[command(flatten)]
    selector: PlanSelector,
    #[command(flatten)]
    run_options: RunOptions,
    /// Writes all events to this file, one on each line.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Prints the plan with its faults and operations, as JSON.
    #[arg(long)]
    show_plan: bool,
    /// Saves the plan in this file. You can edit it, and run it with `--plan`.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub(super) struct ExplainOptions {
    #[command(flatten)]
    selector: PlanSelector,
    #[command(flatten)]
    run_options: RunOptions,
    /// The file for the page. By default, this is `seed-N.html` in the current folder.
    #[arg(long)]
    out: Option<PathBuf>,
}

pub(super) fn replay(scenarios: &[Scenario], options: &Options) -> Result<Verdict, Failure> {
    let plan = options.selector.plan(scenarios)?;
    if options.show_plan {
        say!("{}", serde_json::to_string_pretty(&plan)?);
    }
    let run_options = RunOptions { keep_events: true, ..options.run_options.clone() };
    let (first, second) =
        (run_in_subprocess(&plan, &run_options)?.outcome, run_in_subprocess(&plan, &run_options)?.outcome);
    say!("{first}");
    print_faults_at_marks(&plan, &first.events);
    if let Some(path) = &options.save {
        let description = format!("The plan of `replay {}`.", options.selector);
        SavedPlan { description, invariant: first.broken().unwrap_or(Invariant::Workload), plan }
            .write(path)?;
        say!("the plan is in {}", path.display());
    }
    if let Some(path) = &options.trace {
        let lines: String = first.events.iter().map(|event| format!("{event}\n")).collect();
        std::fs::write(path, lines)?;
        say!("{} events are in {}", first.events.len(), path.display());
    }
    let same = first.stats.trace == second.stats.trace;
    if same {
        say!("a second process gave the same {} events", first.stats.events);
    } else {
        say!("{}", difference(&first.events, &second.events));
    }
    Ok(Verdict::of(same && first.broken().is_none()))
}

/// Prints the faults at marks in the order in which they happened, and then those that did not happen.
fn print_faults_at_marks(plan: &Plan, events: &[Event]) {
    let mut missed = plan.at_marks.clone();
    for event in events.iter().filter(|event| matches!(event.kind, EventKind::Fault { .. })) {
        if let Some(position) = missed.iter().position(|fault| event.detail.ends_with(&fault.to_string())) {
            missed.remove(position);
            say!("at {:.3} s, {}", Duration::from_nanos(event.at_nanos).as_secs_f64(), event.detail);
        }
    }
    for fault in missed {
        say!("no fault at {:?}: not reached after {} ms of the plan", fault.mark, fault.from_ms);
    }
}

/// Describes the first difference between two runs.
fn difference(first: &[Event], second: &[Event]) -> String {
    let position = first.iter().zip(second).position(|(one, other)| one != other);
    let position = position.unwrap_or_else(|| first.len().min(second.len()));
    let text =
        |events: &[Event]| events.get(position).map_or("no more events".to_owned(), ToString::to_string);
    format!(
        "NOT THE SAME: the two processes differ from event {position} on:\n  {}\n  {}\nafter\n  {}",
        text(first),
        text(second),
        position.checked_sub(1).map_or("nothing".to_owned(), |before| first[before].to_string())
    )
}

/// Creates the title of the page, and the facts about the run.
fn heading(plan: &Plan, outcome: &Outcome) -> Heading {
    let Stats { acknowledged, unknown, not_committed, terms, restores, trace, .. } = &outcome.stats;
    let fact = |name: &str, value: String| (name.to_owned(), value);
    Heading {
        title: format!("{} under seed {}", outcome.scenario, outcome.seed),
        facts: vec![
            fact("plan", size(plan)),
            fact("simulated", format!("{:.1} s", outcome.simulated.as_secs_f64())),
            fact(
                "commands",
                format!("{acknowledged} acknowledged, {unknown} unknown, {not_committed} not committed"),
            ),
            fact("leaderships", terms.to_string()),
            fact("snapshots restored", restores.to_string()),
            fact("trace", format!("{trace:016x}")),
        ],
    }
}

pub(super) fn explain(scenarios: &[Scenario], options: &ExplainOptions) -> Result<Verdict, Failure> {
    let plan = options.selector.plan(scenarios)?;
    let outcome =
        run_in_subprocess(&plan, &RunOptions { keep_events: true, ..options.run_options.clone() })?.outcome;
    say!("{outcome}");
    print_faults_at_marks(&plan, &outcome.events);
    let path = options.out.clone().unwrap_or_else(|| format!("seed-{}.html", plan.seed).into());
    std::fs::write(&path, page(&heading(&plan, &outcome), &outcome.events))?;
    say!("open {} in a browser", path.display());
    Ok(Verdict::of(outcome.broken().is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(at_nanos: u64) -> Event {
        let kind = EventKind::Sync { node: 1, duration_nanos: at_nanos };
        Event { at_nanos, kind, detail: String::new() }
    }

    #[test]
    fn first_event_that_differs_is_reported_with_the_one_before_it() {
        let first: Vec<Event> = (1..5).map(event).collect();
        let second = vec![event(1), event(2), event(9), event(4)];
        let text = difference(&first, &second);
        assert!(text.contains("from event 2 on"), "{text}");
        assert!(text.contains("duration_nanos: 3") && text.contains("duration_nanos: 9"), "{text}");
        assert!(text.ends_with(&event(2).to_string()), "{text}");
    }

    #[test]
    fn shorter_trace_is_reported() {
        let first: Vec<Event> = (1..3).map(event).collect();
        let text = difference(&first, &first[..1]);
        assert!(text.contains("from event 1 on") && text.contains("no more events"), "{text}");
        assert!(difference(&[], &first).ends_with("nothing"));
    }
}
