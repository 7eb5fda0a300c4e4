//! A scenario is a workload with a name, in one of the two models: state machine or primary-backup.

use std::fmt;

use lovebird_core::service::primary_backup::PrimaryBackup;

use crate::plan::{Plan, Rng};
use crate::run::Run;
use crate::run::subject::{AnySubject, erase};
use crate::service::{PrimaryBackupSubject, StateMachineSubject};
use crate::workload::{CommandOf, Workload};

/// A workload with a name, in one of the two models. The command line and the saved plans use this name.
#[derive(Clone)]
pub struct Scenario {
    name: String,
    pub(super) subject: &'static dyn AnySubject,
}

impl Scenario {
    /// Creates a scenario for a service in the state machine model.
    pub fn replicated<W: Workload<Proposal = CommandOf<W>>>(name: &str) -> Scenario {
        Scenario { name: name.to_owned(), subject: erase::<StateMachineSubject<W>>() }
    }

    /// Creates a scenario for a service in the primary-backup model.
    pub fn primary_backup<W>(name: &str) -> Scenario
    where
        W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
    {
        Scenario { name: name.to_owned(), subject: erase::<PrimaryBackupSubject<W>>() }
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Creates a run with the plan of this seed.
    pub fn seed(&self, seed: u64) -> Run {
        self.plan(Plan::of(seed, &self.name))
    }

    /// Creates a run with this plan.
    pub fn plan(&self, plan: Plan) -> Run {
        Run::new(plan, self.clone())
    }
}

/// Selects the default scenario of a seed.
///
/// # Panics
/// If `scenarios` is empty.
pub fn scenario_of_seed(scenarios: &[Scenario], seed: u64) -> &Scenario {
    Rng::new(seed, 6).one_of(scenarios)
}

impl fmt::Debug for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Scenario").field(&self.name).finish()
    }
}
