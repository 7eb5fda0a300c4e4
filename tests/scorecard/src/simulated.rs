//! Runs cards through the simulator, and prints a line for each.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use lovebird_scorecard::Card;
use lovebird_simulation::run::Scenario;

/// The simulator's own commands, in which each card is a scenario. The others start `apart` for each run.
const SIMULATOR_COMMANDS: [&str; 5] = ["run", "replay", "shrink", "explain", "apart"];

/// Runs the scorecard through the simulator. `run`, `replay`, `shrink` and `explain` work with `--scenario CARD`.
#[derive(Parser)]
struct Arguments {
    /// The names of the cards. The default is all of them.
    cards: Vec<String>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of seeds for each correct service.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The number of seeds within which each mistake must be found.
    #[arg(long, default_value_t = 100)]
    within: u64,
    /// Also prints the reports that are as expected.
    #[arg(long)]
    reports: bool,
}

pub(crate) fn main() -> ExitCode {
    if std::env::args().nth(1).is_some_and(|word| SIMULATOR_COMMANDS.contains(&word.as_str())) {
        let scenarios: Vec<Scenario> = crate::all_cards().into_iter().map(|card| card.scenario).collect();
        return lovebird_simulation::command::main(&scenarios);
    }
    let arguments = Arguments::parse();
    crate::score(&arguments.cards, |card| passes(card, &arguments))
}

/// Only the first violation of the first failing seed counts, because a user reads that one.
fn passes(card: &Card, arguments: &Arguments) -> bool {
    let start = Instant::now();
    let seeds = if card.is_correct() { arguments.seeds } else { arguments.within };
    let mut outcomes = (0..seeds).map(|number| card.scenario.seed(arguments.from.wrapping_add(number)).run());
    let failure = outcomes.find(|outcome| outcome.broken().is_some());
    let objection =
        card.objection(failure.as_ref().map(|outcome| outcome.stats.violations[0].message.as_str()));
    let verdict = match (&objection, &failure) {
        (Some(objection), _) => format!("FAILED: {objection}"),
        (None, None) => format!("no mistake in {seeds} runs"),
        (None, Some(outcome)) => format!("found in run {}", outcome.seed.wrapping_sub(arguments.from) + 1),
    };
    println!("{:32} {:5.1} s  {verdict}", card.name, start.elapsed().as_secs_f64());
    if let Some(outcome) = failure
        && (arguments.reports || objection.is_some())
    {
        println!("\n{outcome}\n");
    }
    objection.is_none()
}
