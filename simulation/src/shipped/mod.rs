//! Runs a [`lovebird::check::Workload`]: the user's services, feeds and jobs as they are shipped, on real nodes.
//!
//! During the run, the simulator only records what the replicas apply and what the clients are told. The verdict on
//! these records comes afterwards, so the checks do not change the run of a seed.
//!
//! | module | job |
//! |---|---|
//! | `story` | the phases of a run |
//! | `programs` | the previous and the present release, for the nodes |
//! | `witness`, `recording` | watch each replica, and keep what has happened in each group |
//! | `clients`, `untyped` | send the workload's commands and queries |
//! | `leader_tasks` | run the workload's tasks on the leaders |
//! | `calendar` | lets hours and days pass |
//! | `flood` | notices links that never end |
//! | `probe` | waits until the cluster serves, and until its feeds are idle |
//! | `verdict` | checks the recording |

mod calendar;
mod clients;
mod flood;
mod leader_tasks;
mod probe;
mod programs;
mod recording;
mod story;
mod untyped;
mod verdict;
mod witness;

use std::sync::Arc;
use std::time::Duration;

use lovebird::check::engine::panics::catch;
use lovebird::check::engine::{Definition, Finding, Kind};
use lovebird_core::planted::Bug;
use lovebird_core::ports::runtime::Simulation;

use crate::check::{Checker, Invariant};
use crate::plan::Plan;
use crate::world::drive;
use recording::Recording;

/// Creates a workload. Each run gets a new one, because a sink keeps its cursors.
#[derive(Clone)]
pub(crate) struct Shipped(pub(crate) Arc<dyn Fn() -> Definition + Send + Sync>);

impl Shipped {
    /// Fits a generated plan to the workload. If the workload is invalid, the run says so.
    pub(crate) fn fit(&self, plan: Plan) -> Plan {
        let Ok(definition) = self.definition(plan.seed) else { return plan };
        let has_upgrade = in_simulation(plan.seed, || programs::has_upgrade(&definition));
        plan.for_program(programs::further_groups(&definition), has_upgrade)
    }

    /// Executes a run up to its first violation, and returns the simulated time that has passed.
    pub(crate) fn run(&self, mut plan: Plan, bug: Option<Bug>, checker: &Checker) -> Duration {
        let definition = match self.definition(plan.seed) {
            Ok(definition) => definition,
            Err(finding) => {
                checker.on_verdict(invariant_of(&finding), finding.to_string(), None);
                return Duration::ZERO;
            }
        };
        // A saved plan may be older than the workload.
        plan.groups = programs::further_groups(&definition);

        let recording = Arc::new(Recording::new(definition, checker.clone()));
        let of_run = recording.clone();
        let played = plan.clone();
        let simulated = drive(plan.seed, bug, Box::new(|| Box::pin(story::play(played, of_run))));
        let simulated = simulated.map_err(|panic| checker.on_panic(panic)).unwrap_or_default();
        if let Err(breach) = verdict::examine(&plan, &recording) {
            checker.on_verdict(breach.invariant, breach.message, breach.at_nanos);
        }
        simulated
    }

    fn definition(&self, seed: u64) -> Result<Definition, Finding> {
        in_simulation(seed, || {
            let definition = catch(|| Ok((self.0)())).map_err(|panic| {
                Finding::new(Kind::Workload, "The workload cannot be created.").with(panic)
            })?;
            definition.validate().map(|()| definition)
        })
    }
}

/// Runs `work` in a world of its own, whose clock, random numbers and hash tables depend only on the seed.
fn in_simulation<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> T {
    in_thread(|| Simulation::new(seed).block_on(async { work() }))
}

fn in_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The invariant under which a run reports a finding.
fn invariant_of(finding: &Finding) -> Invariant {
    match finding.kind {
        Kind::Workload | Kind::Invariant => Invariant::Workload,
        Kind::Panic | Kind::Query | Kind::Encoding => Invariant::NoPanic,
        Kind::Spin => Invariant::Timers,
        Kind::Snapshot | Kind::Difference => Invariant::EqualStates,
        Kind::Migration | Kind::Upgrade => Invariant::Versions,
        Kind::Feed => Invariant::Subscription,
    }
}
