//! `disasters`, `slow`, `stores` and `jobs`: run many seeds of [`crate::disasters`], each in a process of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use clap::Args;

use super::subprocess::{TIMEOUT, cores, in_parallel, in_thread, processor_time};
use super::sweep::random_seed;
use super::{Failure, Verdict, program};
use crate::disasters::{self, Journal, Kind, Summary};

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
    /// Runs this seed in this process, and prints the result as JSON.
    #[arg(long, hide = true)]
    apart: Option<u64>,
}

pub(super) fn run(kind: Kind, options: &Options) -> Result<Verdict, Failure> {
    let bug = options.bug.as_deref();
    let plant = planter(bug)?;
    if let Some(seed) = options.apart {
        say!("{}", serde_json::to_string(&(run_here(kind, seed, plant), processor_time()))?);
        return Ok(Verdict::Pass);
    }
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
        |seed| run_apart(kind, *seed, bug),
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

/// Also returns the processor time of the run.
pub(super) fn run_apart(kind: Kind, seed: u64, bug: Option<&str>) -> Result<(Summary, Duration), Failure> {
    let output = Command::new(std::env::current_exe()?)
        .args([kind.name(), "--apart", &seed.to_string()])
        .args(bug.iter().flat_map(|name| ["--bug", name]))
        .env_remove("RUST_LOG")
        .output()?;
    let (mut summary, took): (Summary, Duration) = match output.status.success() {
        true => serde_json::from_slice(&output.stdout)?,
        false => (
            Summary {
                broken: Some(format!("the process ended with {}", output.status)),
                ..Summary::default()
            },
            Duration::ZERO,
        ),
    };
    if let Some(text) = &mut summary.broken {
        text.push_str(&String::from_utf8_lossy(&output.stderr));
    }
    Ok((summary, took))
}

/// Returns a function that plants the bug for the rest of its thread's life.
#[cfg(feature = "planted")]
fn planter(name: Option<&str>) -> Result<impl FnOnce() + Send + use<>, Failure> {
    let bug = name.map(super::bugs::by_name).transpose()?;
    Ok(move || std::mem::forget(lovebird_core::planted::plant(bug)))
}

#[cfg(not(feature = "planted"))]
fn planter(name: Option<&str>) -> Result<fn(), Failure> {
    match name {
        None => Ok(|| ()),
        Some(name) => Err(format!("cannot plant bug {name:?}: build with the feature `planted`").into()),
    }
}

fn run_here(kind: Kind, seed: u64, plant: impl FnOnce() + Send + 'static) -> Summary {
    let journal = Journal::default();
    let of_run = journal.clone();
    let run = move || {
        plant();
        disasters::run(kind, seed, of_run)
    };
    match in_thread(run) {
        Ok(()) => {}
        Err(RecvTimeoutError::Disconnected) => journal.fail("the run panicked"),
        Err(RecvTimeoutError::Timeout) => {
            journal.fail(format!("the run has not ended after {TIMEOUT:?} of real time"))
        }
    }
    journal.summary()
}
