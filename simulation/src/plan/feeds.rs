//! Plans whose nodes run feeds. [`Plan`] can get no new field, so such a plan has a suffix on the name of its scenario: `bank+feeds`.

use super::generate::Class;
use super::{Groups, Plan, Rng};

const SUFFIX: &str = "+feeds";

impl Plan {
    /// Generates the plan of a seed for a cluster whose feeds read its first state machine.
    pub fn with_feeds(seed: u64, scenario: &str) -> Plan {
        let mut rng = Rng::new(seed, 13);
        // The service has no further groups, but the registry of the feeds and the targets of links need a directory.
        let groups = Groups { count: 0, replicas: None, rebalances: rng.once_in(3) };
        let plan = Plan::generate(seed, &format!("{scenario}{SUFFIX}"), None, &[Class::RestartedVoters]);
        let mut plan = Plan { groups: Some(groups), ..plan };
        plan.damage_only_one_node();
        plan.with_fewer_callers()
    }

    /// Like [`Plan::with_groups`], with feeds that read the further groups.
    pub fn with_groups_and_feeds(seed: u64, scenario: &str) -> Plan {
        Plan::with_groups(seed, &format!("{scenario}{SUFFIX}")).with_fewer_callers()
    }

    /// With feeds, each command causes several rounds of consensus. More seeds find more than more commands do.
    pub(super) fn with_fewer_callers(mut self) -> Plan {
        self.clients.iter_mut().for_each(|client| client.callers.truncate(1));
        self
    }

    /// Whether the nodes run feeds.
    pub fn has_feeds(&self) -> bool {
        self.groups.is_some() && self.scenario.ends_with(SUFFIX)
    }

    /// The name of the scenario, without the suffix of a plan with feeds.
    pub fn scenario_name(&self) -> &str {
        self.scenario.strip_suffix(SUFFIX).filter(|_| self.has_feeds()).unwrap_or(&self.scenario)
    }

    /// Whether a few messages fill the window of a stream, and subscribers leave streams unread.
    #[cfg(madsim)]
    pub(crate) fn has_small_windows(&self) -> bool {
        self.has_feeds() && Rng::new(self.seed, 14).coin_flip()
    }
}
