//! Fits a plan to a user's own program, which decides on groups, feeds and releases itself.

use super::{Fault, Groups, OpKind, Plan, Rng};

/// Clocks that drift further apart could not agree on a later time, and no hours would pass.
const DRIFT_PPM_MAX: i32 = 10_000;

/// One in so many seeds keeps the length and the load of its plan.
const FULL_PLAN_INTERVAL: u64 = 4;

/// The others are this many times shorter.
const SHORTENING: u64 = 3;

/// One in so many seeds may begin with the present release, although there is an earlier one.
const NEW_CLUSTER_INTERVAL: u64 = 3;

impl Plan {
    /// `groups` are the program's further groups. `has_upgrade` says whether it has an earlier release or version.
    pub(crate) fn for_program(mut self, groups: Option<Groups>, has_upgrade: bool) -> Plan {
        let mut rng = Rng::new(self.seed, 40);
        if has_upgrade && !self.has_builds() && !self.seed.is_multiple_of(NEW_CLUSTER_INTERVAL) {
            self.change_builds(&mut rng);
        }
        self.omit_faults_of_the_wrapper();
        for step in &mut self.steps {
            if let Fault::Drift { ppm, .. } = &mut step.fault {
                *ppm = (*ppm).clamp(-DRIFT_PPM_MAX, DRIFT_PPM_MAX);
            }
        }
        self.steps.sort_by_key(|step| step.at_ms);
        if !self.seed.is_multiple_of(FULL_PLAN_INTERVAL) {
            self = self.shortened();
        }

        let Some(groups) = groups else { return self };
        self.groups = Some(groups);
        self.beyond = false;
        self.damage_only_one_node();
        self.spread_leader_faults(groups, &mut rng);
        // These faults and these clients test only the first group.
        self.steps.retain(|step| {
            !matches!(step.fault, Fault::RestartedVoters { .. } | Fault::Hold { .. } | Fault::Release)
        });
        self.clients.retain(|client| client.only_node.is_none());
        self.with_fewer_callers()
    }

    /// Most mistakes of a service show within a few hundred commands. So more seeds find more than longer runs do.
    fn shortened(mut self) -> Plan {
        self.length_ms /= SHORTENING;
        self.clients.retain(|client| client.only_node.is_none());
        self.clients.iter_mut().for_each(|client| client.from_ms /= SHORTENING);
        // The whole upgrade must still fit. The faults that need many seconds do not.
        for step in &mut self.steps {
            if matches!(step.fault, Fault::Deploy { .. } | Fault::Hold { .. } | Fault::Release) {
                step.at_ms /= SHORTENING;
            }
        }
        let is_long =
            |fault: &Fault| matches!(fault, Fault::OlderCopy { .. } | Fault::RestartedVoters { .. });
        self.steps.retain(|step| step.at_ms < self.length_ms && !is_long(&step.fault));
        self.steps.sort_by_key(|step| step.at_ms);
        self.with_fewer_callers()
    }

    /// Only the simulator's wrapper can make a service fail on purpose, and tell subscribers what they must get.
    fn omit_faults_of_the_wrapper(&mut self) {
        self.steps.retain(|step| !matches!(step.fault, Fault::SnapshotsPanic { .. }));
        self.clients.retain(|client| {
            client.callers.iter().flatten().any(|op| !matches!(op.kind, OpKind::BadRequest(_)))
        });
        self.subscribers.clear();
    }
}
