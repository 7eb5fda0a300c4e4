//! `run`: runs many seeds.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use super::saved_plan::SavedPlan;
use super::subprocess::{Report, RunOptions, cores, run_parallel};
use super::{Failure, Verdict, arguments_of, by_name, generate_plan, program};
use crate::check::Stats;
use crate::plan::Plan;
use crate::run::{Outcome, Scenario};

/// Selects the seeds, and the options of their runs.
#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 200)]
    pub(super) seeds: u64,
    /// The first seed. By default, the first seed is a large random number.
    #[arg(long)]
    pub(super) from: Option<u64>,
    /// The scenario. By default, each seed selects a scenario.
    #[arg(long)]
    pub(super) scenario: Option<String>,
    /// Damages a majority of the disks. The cluster may then refuse all requests, but must not give a wrong answer.
    #[arg(long)]
    pub(super) beyond: bool,
    /// Runs several shards (Raft groups) of the service on the same nodes and disks.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) groups: bool,
    /// Runs feeds, links and views, with sinks that fail.
    #[arg(long, conflicts_with = "beyond")]
    pub(super) feeds: bool,
    /// Number of parallel runs. By default, this is one run for each core.
    #[arg(long)]
    pub(super) jobs: Option<usize>,
    /// First runs the saved plans in this folder, and then the seeds.
    #[arg(long)]
    pub(super) kept: Option<PathBuf>,
    /// Continues after a broken promise. Without this option, no new runs start after a broken promise.
    #[arg(long)]
    pub(super) keep_going: bool,
    #[command(flatten)]
    pub(super) run_options: RunOptions,
    /// Prints the result as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// The combined results of many runs.
#[derive(Default)]
pub(super) struct Totals {
    pub(super) runs: u64,
    pub(super) simulated: Duration,
    /// Processor time of all runs.
    pub(super) cpu_time: Duration,
    pub(super) stats: Stats,
    /// The runs that broke a promise. Each entry has the command-line arguments that select the plan of the run.
    pub(super) broken: Vec<(String, Outcome)>,
    /// The marks that were reached. Each key has the file and the text of a mark. The two values count how often the mark was reached, and
    /// in how many runs.
    pub(super) points: BTreeMap<(String, String), (u64, u64)>,
}

impl Totals {
    fn add(&mut self, selector: String, report: Report) {
        let Report { outcome, took, points } = report;
        self.runs += 1;
        self.simulated += outcome.simulated;
        self.cpu_time += took;
        self.stats.add(&outcome.stats);
        for (file, what, reached) in points {
            let (times, runs) = self.points.entry((file, what)).or_default();
            *times += reached;
            *runs += u64::from(reached > 0);
        }
        if outcome.broken().is_some() {
            self.broken.push((selector, outcome));
        }
    }
}

pub(super) fn run(scenarios: &[Scenario], options: &Options) -> Result<Verdict, Failure> {
    let start = Instant::now();
    let totals = sweep(scenarios, options)?;
    let took = start.elapsed();
    if options.json {
        say!("{}", summary(&totals, took));
    } else {
        print(&totals, took);
    }
    Ok(Verdict::of(totals.broken.is_empty()))
}

/// Executes the runs that the options select.
pub(super) fn sweep(scenarios: &[Scenario], options: &Options) -> Result<Totals, Failure> {
    let from = options.from.unwrap_or_else(random_seed);
    by_name(scenarios, options.scenario.as_deref(), from)?;
    let kept = options.kept.as_ref().map_or(Ok(Vec::new()), |folder| SavedPlan::all(folder))?;
    let bar = bar(kept.len() as u64 + options.seeds);
    let mut plans = kept.iter().map(|(_, kept)| kept.plan.clone()).chain(
        (from..from + options.seeds).filter_map(|seed| {
            Some(generate_plan(
                seed,
                by_name(scenarios, options.scenario.as_deref(), seed).ok()?,
                options.beyond,
                options.groups,
                options.feeds,
            ))
        }),
    );
    let stop = std::sync::atomic::AtomicBool::new(false);
    let (mut totals, start) = (Totals::default(), Instant::now());
    let next = || if stop.load(std::sync::atomic::Ordering::Relaxed) { None } else { plans.next() };
    let selector = |plan: &Plan| {
        let path = kept.iter().find(|(_, kept)| kept.plan == *plan).map(|(path, _)| path);
        let selector = match path {
            Some(path) => format!("--plan {}", path.display()),
            None => arguments_of(plan),
        };
        selector + &options.run_options.bug.as_ref().map_or(String::new(), |bug| format!(" --bug {bug}"))
    };
    let on_report = |plan: Plan, report: Report| {
        if report.outcome.broken().is_some() {
            bar.suspend(|| say!("{}", report.outcome));
            stop.store(!options.keep_going, std::sync::atomic::Ordering::Relaxed);
        }
        totals.add(selector(&plan), report);
        bar.inc(1);
        let hourly = totals.runs as f64 / start.elapsed().as_secs_f64() * 3600.0;
        let simulated = totals.simulated.as_secs_f64() / 3600.0;
        bar.set_message(format!(
            "{hourly:.0} seeds an hour, {simulated:.1} h simulated, {} broken",
            totals.broken.len()
        ));
    };
    run_parallel(options.jobs.unwrap_or_else(cores), &options.run_options, next, on_report)?;
    bar.finish_and_clear();
    Ok(totals)
}

/// A random seed that probably nobody has tried. The seed has at most eight digits, so that you can easily share it with a colleague.
pub(super) fn random_seed() -> u64 {
    RandomState::new().build_hasher().finish() % 100_000_000
}

fn bar(length: u64) -> ProgressBar {
    let bar = ProgressBar::new(length);
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} in {elapsed}, {eta} left: {msg}");
    // If the template is invalid, the progress bar keeps its default style.
    if let Ok(style) = style {
        bar.set_style(style);
    }
    bar
}

fn print(totals: &Totals, took: Duration) {
    let Stats { acknowledged, repeated, unknown, not_committed, expired, .. } = &totals.stats;
    let Stats {
        reads, subscriber_records, subscriber_states, restores, terms, stops, faults, changes, ..
    } = &totals.stats;
    let (simulated, cpu_time) = (totals.simulated.as_secs_f64(), totals.cpu_time.as_secs_f64());
    say!(
        "{} runs in {:.1} s: {:.0} seeds an hour; {:.2} h simulated, {:.0} simulated seconds a second of one core",
        totals.runs,
        took.as_secs_f64(),
        totals.runs as f64 / took.as_secs_f64() * 3600.0,
        simulated / 3600.0,
        simulated / cpu_time.max(0.001)
    );
    say!(
        "{acknowledged} commands acknowledged, {repeated} again, {unknown} unknown, {not_committed} not committed, {expired} expired; \
         {} reads; {subscriber_records} records and {subscriber_states} states followed; {restores} snapshots restored; {terms} leaders; \
         {stops} stops after disk failures or removals",
        reads.values().sum::<u64>()
    );
    let faults: Vec<String> = faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    say!("faults: {}", faults.join(", "));
    let changes: Vec<String> = changes.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    say!("changes of the members: {}", changes.join(", "));
    match totals.broken.first() {
        None => say!("every promise was kept"),
        Some((selector, first)) => {
            let (count, seed, program) = (totals.broken.len(), first.seed, program());
            say!("{count} runs broke a promise, first seed {seed}. To draw it, and to shrink it:");
            say!("  {program} explain {selector}\n  {program} shrink {selector}");
        }
    }
}

fn summary(totals: &Totals, took: Duration) -> serde_json::Value {
    let reached = totals.points.iter().filter(|(_, (_, runs))| *runs > 0);
    serde_json::json!({
        "runs": totals.runs,
        "took_s": took.as_secs_f64(),
        "simulated_s": totals.simulated.as_secs_f64(),
        "simulated_s_per_core_s": totals.simulated.as_secs_f64() / totals.cpu_time.as_secs_f64().max(0.001),
        "broken": totals.broken.iter().map(|(_, outcome)| outcome.seed).collect::<Vec<_>>(),
        "tally": totals.stats,
        "marks": reached.map(|((_, what), _)| what).collect::<Vec<_>>(),
    })
}
