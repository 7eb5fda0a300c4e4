//! Fits a plan to a user's own program, which decides on groups, feeds and releases itself.

use super::{Fault, Groups, OpKind, Plan, Rng};

/// Clocks that drift further apart could not agree on a later time, and no hours would pass.
const DRIFT_PPM_MAX: i32 = 10_000;

impl Plan {
    /// `groups` are the program's further groups. `has_upgrade` says whether it has an earlier release or version.
    pub(crate) fn for_program(mut self, groups: Option<Groups>, has_upgrade: bool) -> Plan {
        let mut rng = Rng::new(self.seed, 40);
        if has_upgrade && !self.has_builds() && !rng.once_in(4) {
            self.change_builds(&mut rng);
        }
        self.omit_faults_of_the_wrapper();
        for step in &mut self.steps {
            if let Fault::Drift { ppm, .. } = &mut step.fault {
                *ppm = (*ppm).clamp(-DRIFT_PPM_MAX, DRIFT_PPM_MAX);
            }
        }
        self.steps.sort_by_key(|step| step.at_ms);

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

    /// Only the simulator's wrapper can make a service fail on purpose, and tell subscribers what they must get.
    fn omit_faults_of_the_wrapper(&mut self) {
        self.steps.retain(|step| !matches!(step.fault, Fault::SnapshotsPanic { .. }));
        self.clients.retain(|client| {
            client.callers.iter().flatten().any(|op| !matches!(op.kind, OpKind::BadRequest(_)))
        });
        self.subscribers.clear();
    }
}
