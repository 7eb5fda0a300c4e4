//! `disasters` and the other stories: run many seeds of [`crate::disasters`], each in a process of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::Args;

use super::subprocess::{bug_by_name, cores, in_parallel, run_story_in_subprocess};
use super::sweep::random_seed;
use super::{Failure, Verdict, program};
use crate::disasters::{Kind, Summary};

#[derive(Args, Clone, Debug)]
pub(super) struct Options {
    /// Number of seeds.
    #[arg(long, default_value_t = 200)]
    seeds: u64,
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

pub(super) fn run(kind: Kind, options: &Options) -> Result<Verdict, Failure> {
    let bug = options.bug.as_deref();
    bug_by_name(bug)?;
    let (from, stop) = (options.from.unwrap_or_else(random_seed), AtomicBool::new(false));
    let mut seeds = (from..from.saturating_add(options.seeds)).take_while(|_| !stop.load(Ordering::Relaxed));
    let (mut runs, mut cpu_time, mut broken) = (0, Duration::ZERO, BTreeSet::new());
    let mut counts = BTreeMap::<String, u64>::new();
    let on_summary = |seed, (summary, took): (Summary, Duration)| {
        (runs, cpu_time) = (runs + 1, cpu_time + took);
        summary.counts.into_iter().for_each(|(kind, count)| *counts.entry(kind).or_default() += count);
        if options.events {
            say!("events of seed {seed}\n{}", summary.events.join("\n"));
        }
        if let Some(text) = summary.broken {
            say!("seed {seed}: VIOLATION {text}");
            broken.insert(seed);
            stop.store(!options.keep_going, Ordering::Relaxed);
        }
    };
    in_parallel(
        options.jobs.unwrap_or_else(cores),
        || seeds.next(),
        |seed| run_story_in_subprocess(kind, *seed, bug),
        on_summary,
    )?;
    say!("{runs} runs from seed {from} in {:.1} s of one core", cpu_time.as_secs_f64());
    counts.iter().for_each(|(kind, count)| say!("{count:8} {kind}"));
    match broken.first() {
        None => say!("every promise was kept"),
        Some(seed) => {
            say!("{} runs broke a promise. To see the first one:", broken.len());
            let bug = bug.map(|name| format!(" --bug {name}")).unwrap_or_default();
            say!("  {} {} --seeds 1 --from {seed} --events{bug}", program(), kind.name());
        }
    }
    Ok(Verdict::of(broken.is_empty()))
}
