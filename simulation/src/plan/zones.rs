//! Plans in which whole zones fail.

use super::generate::{Class, fault_duration, unsynced};
use super::{Fault, Groups, Plan, Rng};

const NODES: u64 = 6;

/// A planner that ignored the zones would put two replicas of each group into one of them.
const ZONES: [[u64; 2]; 3] = [[1, 2], [3, 4], [5, 6]];

impl Plan {
    /// Generates the plan of a seed for six nodes in three zones, with three replicas of each group. Beside the usual
    /// faults, whole zones lose their power, or their links to the others. Half of these clusters prefer a zone for their leaders.
    pub fn with_zones(seed: u64, scenario: &str) -> Plan {
        let mut rng = Rng::new(seed, 31);
        let groups =
            Groups { count: rng.between(3, 7) as u32, replicas: Some(3), rebalances: rng.coin_flip() };
        // These would leave a zone without a node, or a group without a majority.
        let omitted = [Class::Members, Class::Damage, Class::OlderCopy, Class::RestartedVoters];
        let mut plan = Plan { groups: Some(groups), ..Plan::generate(seed, scenario, Some(NODES), &omitted) };
        plan.zones = ZONES.map(Vec::from).into();
        plan.leader_zone = Plan::draw_leader_zone(seed, 2);
        plan.spread_clients(groups, &mut rng);
        plan.spread_leader_faults(groups, &mut rng);
        if rng.coin_flip() {
            plan.arrange(groups, &mut rng);
        }
        // Some clusters lose a zone while they place their groups.
        let mut at = if rng.once_in(3) { rng.below(200) } else { rng.below(5000) };
        while at < plan.length_ms {
            let end = at + 1 + fault_duration(&mut rng);
            plan.fail_zone(at..end, &mut rng);
            at = end + rng.between(50, 6000);
        }
        plan.steps.sort_by_key(|step| step.at_ms);
        plan
    }

    /// For one seed in `rarity`, chooses one of three zones for the leaders. This has a stream of its own, so it changes no other draw.
    pub(crate) fn draw_leader_zone(seed: u64, rarity: u64) -> Option<usize> {
        let mut rng = Rng::new(seed, 60);
        rng.once_in(rarity).then(|| rng.below(ZONES.len() as u64) as usize)
    }

    fn fail_zone(&mut self, during: std::ops::Range<u64>, rng: &mut Rng) {
        let zone = *rng.one_of(&ZONES);
        if rng.coin_flip() {
            self.push(during.start, Fault::PowerLoss { nodes: zone.into(), unsynced: unsynced(rng) });
            return self.push(during.end, Fault::RestartAll);
        }
        for (inside, outside) in
            zone.into_iter().flat_map(|inside| (1..=NODES).map(move |node| (inside, node)))
        {
            if !zone.contains(&outside) {
                self.push(during.start, Fault::Cut { from: inside, to: outside });
                self.push(during.start, Fault::Cut { from: outside, to: inside });
            }
        }
        self.push(during.end, Fault::HealPartitions);
    }
}
