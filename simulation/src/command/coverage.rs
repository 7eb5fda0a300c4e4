//! `coverage`: runs many seeds, and lists the `sometimes!` marks in the code that no run has reached.

use clap::Args;

use super::sweep::{self, sweep};
use super::{Failure, Verdict};
use crate::run::Scenario;

#[derive(Args, Clone, Debug)]
#[group(skip)]
pub(super) struct Options {
    #[command(flatten)]
    sweep: sweep::Options,
    /// Fails if any mark was never reached.
    #[arg(long)]
    deny: bool,
}

pub(super) fn coverage(scenarios: &[Scenario], options: &Options) -> Result<Verdict, Failure> {
    let totals = sweep(scenarios, &options.sweep)?;
    let mut points: Vec<_> = totals.points.iter().collect();
    points.sort_by_key(|((file, what), (_, runs))| (*runs, file, what));
    say!("{:>6} {:>10}  mark", "runs", "times");
    for ((file, what), (times, runs)) in &points {
        let note = if *runs == 0 { "  NEVER" } else { "" };
        say!("{runs:>6} {times:>10}  {what} ({file}){note}");
    }
    let never = points.iter().filter(|(_, (_, runs))| *runs == 0).count();
    say!("{} of {} marks were reached in {} runs", points.len() - never, points.len(), totals.runs);
    Ok(Verdict::of(totals.broken.is_empty() && !(options.deny && never > 0)))
}
