//! The library's own workload. Each group keeps a *diary*: each command and each timer adds a row, with its log time,
//! a random number and the digest of all earlier rows. So a single row shows any loss, repeat or change of order.
//!
//! The diaries run in memory or on disk and in both models, with timers, keys, a link, a feed and two versions. Each
//! replica shows each row that it writes to [`Lives`], also while it replays a restored log.
//!
//! `story` has the phases of a run. In some runs, the job of `jobs` runs beside the diaries.

mod story;
mod service;
mod store;
mod program;
mod cast;
mod clients;
mod readers;
mod leader_task;
mod lost_link;
mod ending;
mod lives;
mod skips;
mod jobs;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};

use lovebird_core::format::identity::GroupId;

use service::{Action, Cause, Command, InMemory, Row, Summary};
pub(crate) use story::play;

use crate::check::{Checker, Invariant};
use crate::diaries::lives::Lives;
use crate::feeds::Outside;
use crate::lock;
use crate::mixed::poisons::Poisons;
use crate::mixed::scene::Broken;
use crate::plan::{Feature, Plan, Rng};

/// The name of the shards. A cluster numbers its groups in the order of their names, and these must come first.
pub(crate) const NAME: &str = "books";
/// The name of the link between them.
pub(crate) const LINK: &str = "forward";

/// What the replicas, the clients and the checks of the diaries share.
pub(crate) struct Diaries {
    plan: Plan,
    checker: Checker,
    lives: Arc<Mutex<Lives>>,
    /// For each source group, the rows that the feed has delivered.
    sink: lovebird_feeds::InMemory<Vec<Row>, Row>,
    /// The leaders' tasks end with the clients, so that the logs come to rest.
    leaders_work: AtomicBool,
    pub(crate) poisons: Poisons,
    pub(crate) outside: Outside,
    pub(crate) jobs: Option<jobs::Setup>,
}

impl Diaries {
    pub(crate) fn new(plan: &Plan, checker: &Checker) -> Arc<Diaries> {
        checker.note(format_args!("{} nodes, {:?}, {:?}", plan.nodes, plan.groups, plan.script()));
        let of_sinks = checker.clone();
        let outside = Outside::new(plan.seed, move |kind| of_sinks.record("faults of sinks", kind));
        let lives = Arc::new(Mutex::new(Lives::new()));
        Arc::new(Diaries {
            plan: plan.clone(),
            checker: checker.clone(),
            sink: program::sink(lives.clone(), checker.clone()),
            lives,
            leaders_work: AtomicBool::new(true),
            poisons: Poisons::default(),
            jobs: plan
                .has(Feature::Jobs)
                .then(|| jobs::Setup::draw(&mut Rng::new(plan.seed, 54), outside.clone(), checker)),
            outside,
        })
    }

    pub(crate) fn lives(&self) -> MutexGuard<'_, Lives> {
        lock(&self.lives)
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.plan.has(Feature::OnDisk) || self.lives().present().is_reshaped
    }

    /// The groups that hold a diary.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        [0].into_iter().chain(self.plan.groups.iter().flat_map(|groups| groups.ids())).collect()
    }

    /// Reports a violation if `check` fails.
    pub(crate) fn judge(
        &self,
        invariant: Invariant,
        group: GroupId,
        check: impl FnOnce(&mut Lives) -> Result<(), Broken>,
    ) {
        if let Err(wrong) = check(&mut self.lives()) {
            self.checker.violation(invariant, format!("group {group}: {wrong}"));
        }
    }
}
