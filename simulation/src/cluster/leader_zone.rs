//! The zone that the nodes prefer for their leaders: each node's setting, and whether the leaders have settled there.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use lovebird_core::format::identity::GroupId;

use super::{Cluster, Environment};
use crate::plan::{Fault, Plan, Request, Rng};

/// The zone that a run's plan prefers for leaders.
pub(super) struct LeaderZone {
    /// The index of the preferred zone in the plan's list of zones.
    zone: usize,
    /// The groups whose leader an operator chooses. That outranks the preference, and the network may repeat the request very late.
    transferred: BTreeSet<GroupId>,
}

impl LeaderZone {
    pub(super) fn of(plan: &Plan) -> Option<LeaderZone> {
        let zone = plan.leader_zone?;
        let transferred = plan.steps.iter().filter_map(|step| match &step.fault {
            Fault::Lead { group, .. } => Some(*group),
            Fault::OperatorRequest { request: Request::HandOver { .. }, .. } => Some(0),
            _ => None,
        });
        Some(LeaderZone { zone, transferred: transferred.collect() })
    }
}

impl Environment {
    /// The index of a node's zone in `zones`. A node that is not listed there, such as one that joins later, gets a zone by its id if the
    /// plan prefers a zone for leaders, and otherwise has none.
    pub(super) fn zone_of(&self, node: u64) -> Option<usize> {
        let listed = self.zones.iter().position(|zone| zone.contains(&node));
        listed.or_else(|| self.leader_zone.as_ref().map(|_| (node as usize - 1) % self.zones.len()))
    }

    /// The zone that a node prefers at its start number `run`, from 1. Some clusters begin in a rolling change of this setting: until its
    /// first restart, an initial member may prefer any zone, or none.
    pub(super) fn leader_zone_of(&self, node: u64, run: u64) -> Option<usize> {
        let zone = self.leader_zone.as_ref()?.zone;
        if run > 1 || !self.members.contains_key(&node) || !Rng::new(self.seed, 61).once_in(4) {
            return Some(zone);
        }
        let mut rng = Rng::new(self.seed, 1_000_000 * node + 800_000);
        let former = rng.below(self.zones.len() as u64 + 1) as usize;
        (former < self.zones.len()).then_some(former)
    }
}

impl Cluster {
    fn is_in_leader_zone(&self, node: u64) -> bool {
        self.env.leader_zone.as_ref().is_some_and(|preferred| self.env.zone_of(node) == Some(preferred.zone))
    }

    /// Whether a node in the preferred zone reports a trouble, and so rightly gets no leaders. A warning about the preference itself,
    /// or about the room for copies, is no excuse.
    pub(crate) fn is_passed_over(&self, node: u64) -> bool {
        if !self.is_in_leader_zone(node) {
            return false;
        }
        let Ok(running) = self.node(node) else { return false };
        let endpoint = running.endpoint();
        let report = endpoint.report(0).now_or_never().and_then(Result::ok);
        let is_excuse =
            |text: &String| !text.contains("the preferred zone") && !text.contains("two copies of its");
        report.is_some_and(|report| report.troubles.iter().any(is_excuse))
    }

    /// Fails if a group has its leader outside the preferred zone, although a voter there could lead. Call this only after all nodes
    /// have restarted, because their settings may differ until then.
    pub(crate) fn leaders_in_zone(&self) -> Result<(), (GroupId, String)> {
        let Some(LeaderZone { zone, transferred }) = &self.env.leader_zone else { return Ok(()) };
        let mut groups: Vec<GroupId> = vec![0];
        if let Some(directory) = self.directory() {
            groups.extend(directory.placements.iter().filter(|(_, at)| !at.is_lost()).map(|(id, _)| *id));
        }
        for group in groups.into_iter().filter(|group| !transferred.contains(group)) {
            let Some(leader) = self.leader_of(group) else { return Err((group, "no node leads".to_owned())) };
            let could_lead = |node: &u64| self.is_in_leader_zone(*node) && !self.is_passed_over(*node);
            if !self.is_in_leader_zone(leader.id)
                && let Some(better) = leader.voters().into_iter().find(could_lead)
            {
                let text = format!(
                    "node {} leads, although node {better} is in the preferred zone-{zone}",
                    leader.id
                );
                return Err((group, text));
            }
        }
        self.env.checker.tally("leaders in their zone");
        Ok(())
    }
}
