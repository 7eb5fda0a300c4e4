//! `speed`: measures the speed of the simulator.

use std::time::Instant;

use clap::Args;

use super::subprocess::{Report, RunOptions, run_parallel};
use super::{Failure, Verdict, by_name};
use crate::plan::Plan;
use crate::run::Scenario;

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    /// Number of runs, one after the other.
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// Number of commands per second. A single client sends all commands.
    #[arg(long, default_value_t = 20)]
    rate: u64,
    /// The scenario.
    #[arg(long)]
    scenario: Option<String>,
}

pub(super) fn speed(scenarios: &[Scenario], options: &Options) -> Result<Verdict, Failure> {
    let name = by_name(scenarios, options.scenario.as_deref(), 0)?.name();
    let mut seeds = 1..=options.seeds;
    let (mut simulated, mut cpu_time, mut broken, mut acknowledged) = (0.0, 0.0, 0, 0);
    let start = Instant::now();
    let on_report = |_: Plan, report: Report| {
        simulated += report.outcome.simulated.as_secs_f64();
        cpu_time += report.took.as_secs_f64();
        acknowledged += report.outcome.stats.acknowledged;
        if report.outcome.broken().is_some() {
            say!("{}", report.outcome);
            broken += 1;
        }
    };
    run_parallel(
        1,
        &RunOptions::default(),
        || seeds.next().map(|seed| Plan::benchmark(seed, name, options.rate)),
        on_report,
    )?;
    say!(
        "{} runs of {name} with five nodes, faults and {} commands a second: {:.0} simulated seconds a second of one core ({acknowledged} \
         commands acknowledged in {simulated:.0} simulated seconds, {cpu_time:.1} s of runs, {:.1} s in all)",
        options.seeds,
        options.rate,
        simulated / cpu_time,
        start.elapsed().as_secs_f64()
    );
    Ok(Verdict::of(broken == 0))
}
