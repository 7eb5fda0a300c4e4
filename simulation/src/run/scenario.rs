//! A scenario is a workload with a name.

use std::fmt;
use std::sync::Arc;

use lovebird_core::service::Service;
use lovebird_core::service::primary_backup::PrimaryBackup;

use crate::mixed::script::{self, Preset, Shape};
use crate::plan::{Plan, Rng};
use crate::run::Run;
use crate::run::subject::{AnySubject, erase};
use crate::service::{PrimaryBackupSubject, StateMachineSubject};
use crate::shipped::Shipped;
use crate::workload::{CommandOf, Workload};

/// A workload with a name. The command line and the saved plans use this name.
#[derive(Clone)]
pub struct Scenario {
    name: String,
    pub(super) tested: Tested,
}

#[derive(Clone)]
pub(super) enum Tested {
    /// A state machine within the simulator's wrapper.
    Wrapped(&'static dyn AnySubject),
    /// A whole program as it is shipped.
    Shipped(Shipped),
    /// The library's own workload, which is made for each plan of this preset.
    Own(&'static Preset),
}

impl Scenario {
    /// Creates a scenario for a workload of the plain check, with any kind of service. `workload` is called several
    /// times, and must create new sinks each time.
    ///
    /// The workload decides which groups and feeds the nodes run, so `--groups` and `--feeds` have no effect.
    pub fn of<S: Service>(
        name: &str,
        workload: impl Fn() -> lovebird::check::Workload<S> + Send + Sync + 'static,
    ) -> Scenario {
        let shipped = Shipped { workload: Arc::new(move || workload().into_definition()), companion: None };
        Scenario { name: name.to_owned(), tested: Tested::Shipped(shipped) }
    }

    /// Creates a scenario for a service in the state machine model.
    pub fn replicated<W: Workload<Proposal = CommandOf<W>>>(name: &str) -> Scenario {
        Scenario { name: name.to_owned(), tested: Tested::Wrapped(erase::<StateMachineSubject<W>>()) }
    }

    /// Creates a scenario for a service in the primary-backup model.
    pub fn primary_backup<W>(name: &str) -> Scenario
    where
        W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
    {
        Scenario { name: name.to_owned(), tested: Tested::Wrapped(erase::<PrimaryBackupSubject<W>>()) }
    }

    pub(crate) fn of_preset(preset: &'static Preset) -> Scenario {
        Scenario { name: preset.name.to_owned(), tested: Tested::Own(preset) }
    }

    /// The name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Creates a run with the plan of this seed.
    pub fn seed(&self, seed: u64) -> Run {
        self.plan(self.fit(Plan::of(seed, &self.name), false))
    }

    /// Like [`Scenario::seed`], but the plan always has those features and incidents of the mixed world that fit the workload.
    pub fn mixed_seed(&self, seed: u64) -> Run {
        self.plan(self.fit(Plan::of(seed, &self.name), true))
    }

    /// Whether the workload has asked for all incidents. Each odd seed then has some, also with [`Scenario::seed`].
    pub fn wants_all_incidents(&self) -> bool {
        self.shape().is_some()
    }

    /// The name of each incident of the mixed world that this scenario can never meet, with the reason.
    pub fn excluded_incidents(&self) -> Vec<(&'static str, String)> {
        match self.tested {
            Tested::Own(_) => Vec::new(),
            _ => self.shape().map_or_else(script::exclusions_without_request, |shape| shape.exclusions()),
        }
    }

    fn shape(&self) -> Option<Shape> {
        if let Tested::Shipped(shipped) = &self.tested { shipped.shape() } else { None }
    }

    /// Whether the workload brings its own groups and feeds, and takes none from a plan.
    pub(crate) fn is_shipped(&self) -> bool {
        matches!(self.tested, Tested::Shipped(_))
    }

    /// Fits a generated plan to the workload.
    pub(crate) fn fit(&self, plan: Plan, is_mixed: bool) -> Plan {
        match &self.tested {
            Tested::Wrapped(_) if is_mixed => script::mix_into(plan),
            Tested::Wrapped(_) => plan,
            Tested::Own(preset) => script::draw(preset, plan.seed),
            Tested::Shipped(shipped) => shipped.fit(plan, is_mixed),
        }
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
