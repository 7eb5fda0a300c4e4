//! Runs cards through the plain check, and prints a line for each.

use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;
use lovebird_scorecard::Card;

/// Runs the scorecard through the plain check.
#[derive(Parser)]
struct Arguments {
    /// The names of the cards. The default is all of them.
    cards: Vec<String>,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// The number of commands for each card.
    #[arg(long, default_value_t = 10_000)]
    commands: u64,
    /// Also prints the reports that are as expected.
    #[arg(long)]
    reports: bool,
}

pub(crate) fn main() -> ExitCode {
    let arguments = Arguments::parse();
    crate::score(&arguments.cards, |card| passes(card, &arguments))
}

fn passes(card: &Card, arguments: &Arguments) -> bool {
    let start = Instant::now();
    let result = card.check(arguments.from, arguments.commands);
    let objection = card.objection_to_check(&result);
    let verdict = match (&objection, &result) {
        (Some(objection), _) => format!("FAILED: {objection}"),
        (None, Ok(_)) if !card.is_correct() => "missed: only the simulator finds it".to_owned(),
        (None, Ok(summary)) => summary.to_string(),
        (None, Err(failure)) => {
            let runs = failure.seed().map_or(1, |seed| seed.wrapping_sub(arguments.from) + 1);
            format!("found in run {runs}, shrunk to {} commands", failure.commands())
        }
    };
    println!("{:32} {:5.1} s  {verdict}", card.name, start.elapsed().as_secs_f64());
    if let Err(failure) = result
        && (arguments.reports || objection.is_some())
    {
        println!("\n{failure}\n");
    }
    objection.is_none()
}
