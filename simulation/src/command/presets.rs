//! `world`, `disasters` and the other presets: sweeps of the mixed world with the library's own workloads.

use clap::Args;

use super::subprocess::RunOptions;
use super::sweep::{self, sweep};
use super::{Failure, PlanKind, Verdict};

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
    /// Runs new seeds for this many seconds, instead of a number of them.
    #[arg(long, conflicts_with = "seeds", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// The first seed. By default, the first seed is a large random number.
    #[arg(long)]
    from: Option<u64>,
    /// Number of parallel runs. By default, this is one run for each core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Continues after a broken promise.
    #[arg(long)]
    keep_going: bool,
    /// Prints each fault, each message of a node, and each step of the operator.
    #[arg(long)]
    events: bool,
    /// Plants this bug in the library's code.
    #[arg(long)]
    bug: Option<String>,
}

pub(super) fn run(scenario: &str, options: Options) -> Result<Verdict, Failure> {
    let Options { seeds, seconds, from, jobs, keep_going, events, bug } = options;
    let from = from.unwrap_or_else(sweep::random_seed);
    let options = sweep::Options {
        seeds,
        seconds,
        from: Some(from),
        scenario: Some(scenario.to_owned()),
        kind: PlanKind::default(),
        at_mark: None,
        jobs,
        kept: None,
        keep_going,
        run_options: RunOptions { keep_events: events, until: None, bug },
        json: false,
    };
    let totals = sweep(&[], &options)?;
    say!("{} runs from seed {from} in {:.1} s of one core", totals.runs, totals.cpu_time.as_secs_f64());
    say!("{:8} simulated seconds", totals.simulated.as_secs());
    say!("{:8} acknowledged commands", totals.stats.acknowledged);
    totals
        .stats
        .changes
        .iter()
        .chain(&totals.stats.faults)
        .for_each(|(kind, count)| say!("{count:8} {kind}"));
    sweep::print_verdict(&totals);
    Ok(Verdict::of(totals.broken.is_empty()))
}
