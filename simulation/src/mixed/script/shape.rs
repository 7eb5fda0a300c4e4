//! Draws the runs of a user's workload that has asked for all incidents, and says which incidents cannot apply to it.

use super::{add_incidents, omitted_classes};
use crate::mixed::faults::{self, KINDS, Kind};
use crate::plan::{Feature, Groups, Plan, Rng, Script};

/// The features that need nothing from a workload. An entry `(feature, n)` turns that feature on in one of `n` runs, on average.
pub(super) const FEATURES: [(Feature, u64); 9] = [
    (Feature::Parks, 6),
    (Feature::NoRepair, 3),
    (Feature::AutoJoin, 3),
    (Feature::SizedDisks, 3),
    (Feature::MixedTimeouts, 3),
    (Feature::SmallLogs, 5),
    (Feature::LargeStates, 4),
    (Feature::Archiver, 3),
    (Feature::SecondArchiver, 6),
];

/// Each run has one of these incidents, because they show the most mistakes of a service.
const TELLING: [Kind; 4] = [
    Kind { weight: 3, ..faults::restore::KIND },
    Kind { weight: 3, ..faults::reshape::KIND },
    Kind { weight: 2, ..faults::poison::KIND },
    faults::lost_majority::KIND,
];

/// An incident takes many seconds. So the clients make pauses that are this many times as long as usual.
const PAUSE_FACTOR: u64 = 4;

/// The shortest length of the period in which a run's incidents begin.
const LENGTH_MS_MIN: u64 = 10_000;

/// What decides the incidents of a user's workload.
pub(crate) struct Shape {
    pub(crate) has_shards: bool,
    pub(crate) has_store: bool,
    pub(crate) has_commands_that_can_fail: bool,
    /// Why a reshape can split none of its services.
    pub(crate) objection_to_split: Option<String>,
    pub(crate) unwanted: Vec<String>,
}

impl Shape {
    /// Why the workload can never meet this incident.
    fn objection_to(&self, kind: &Kind) -> Option<String> {
        let is = |other: Kind| other.name == kind.name;
        if self.unwanted.iter().any(|name| name == kind.name) {
            Some("the workload leaves it out".to_owned())
        } else if is(faults::store_damage::KIND) && !self.has_store {
            Some("no service has its state on disk".to_owned())
        } else if is(faults::lost_shard::KIND) && !self.has_shards {
            Some("no service has shards".to_owned())
        } else if is(faults::poison::KIND) && !self.has_commands_that_can_fail {
            Some("its clients write only to topics, whose commands cannot fail".to_owned())
        } else {
            self.objection_to_split.clone().filter(|_| is(faults::reshape::KIND))
        }
    }

    /// The name of each incident that cannot apply, with the reason.
    pub(crate) fn exclusions(&self) -> Vec<(&'static str, String)> {
        KINDS.iter().filter_map(|kind| Some((kind.name, self.objection_to(kind)?))).collect()
    }

    /// Draws the plan of one run: its nodes, clients, features and incidents. `fit` gives that plan the workload's groups and releases.
    pub(crate) fn draw(&self, seed: u64, scenario: &str, fit: impl FnOnce(Plan) -> Plan) -> Plan {
        let rng = &mut Rng::new(seed, 58);
        let nodes = *rng.one_of(if self.has_shards { &[3, 3, 4, 5, 5] } else { &[3, 3, 3, 4, 5] });
        let is_calm = rng.coin_flip();
        let mut plan = fit(Plan::generate(seed, scenario, Some(nodes), &omitted_classes(is_calm, rng)));
        plan.length_ms = plan.length_ms.max(LENGTH_MS_MIN);
        plan.clients.iter_mut().for_each(|client| client.callers.truncate(1));
        let operations = plan.clients.iter_mut().flat_map(|client| &mut client.callers).flatten();
        operations.for_each(|operation| operation.pause_ms *= PAUSE_FACTOR);
        if self.has_shards {
            let replicas = (!rng.once_in(3)).then_some(3);
            plan.groups =
                plan.groups.map(|groups| Groups { replicas, rebalances: rng.coin_flip(), ..groups });
        }

        let mut script = Script::default();
        script.features.insert(Feature::AllIncidents);
        script.features.extend(FEATURES.iter().filter(|(_, rarity)| rng.once_in(*rarity)).map(|(it, _)| *it));
        script.features.extend(self.has_store.then_some(Feature::OnDisk));
        script
            .features
            .extend(self.objection_to(&faults::reshape::KIND).is_none().then_some(Feature::Splits));
        script.features.retain(|feature| *feature != Feature::SmallLogs || plan.groups.is_some());
        if script.features.contains(&Feature::SizedDisks) && Rng::new(seed, 59).coin_flip() {
            script.features.insert(Feature::SmallDisks);
        }
        plan.script = Some(script);

        let applicable = |kinds: &[Kind]| -> Vec<Kind> {
            kinds.iter().filter(|kind| self.objection_to(kind).is_none()).copied().collect()
        };
        add_incidents(&mut plan, &applicable(&TELLING), 1, rng);
        add_incidents(&mut plan, &applicable(KINDS), rng.below(5), rng);
        plan
    }
}

/// Like `Shape::exclusions`, for a workload that has not asked for all incidents.
pub(crate) fn exclusions_without_request() -> Vec<(&'static str, String)> {
    let mut plan = Plan::empty(0, "", 3, 0);
    plan.script = Some(Script { features: super::FOR_ANY_WORKLOAD.into(), ..Script::default() });
    let reason = "it needs a `check::Workload` that calls `all_incidents`";
    KINDS.iter().filter(|kind| !(kind.fits)(&plan)).map(|kind| (kind.name, reason.to_owned())).collect()
}
