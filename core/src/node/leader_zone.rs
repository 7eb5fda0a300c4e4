//! Follows the [preference](crate::peers::preference) for a zone: keeps it up to date, warns if it has no effect, and hands the first
//! group to a node in the zone. The other groups' leaders move there through the directory (`groups::planner` and `groups::leading`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::handler::Handler;
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::groups::{ANY_RUN, RETURN_ELECTIONS, ReturnPace};
use crate::instance::Instance;
use crate::monitoring::troubles::Trouble;
use crate::peers::preference::Preference;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::calls::ZoneWish;
use crate::ports::transport::{Route, TransportResult};
use crate::service::panics::contain;

const ALARM: &str = "leader zone";

/// How long the alarm lasts, in election timeouts. Each round of `follow` renews or ends it, so this only has to exceed one round.
const ALARM_ELECTIONS: u32 = 1000;

impl Handler {
    pub(super) async fn zone_wish(&self, _: Route) -> TransportResult<Option<ZoneWish>> {
        let first = &self.instance;
        // The failure of another node causes these troubles, or the distance to the others.
        let is_foreign = |trouble: Trouble| match trouble {
            Trouble::LostPeer(_) | Trouble::NoLeader | Trouble::LeaderlessGroups => true,
            Trouble::SlowWorld => !*runtime::lock(&first.peers.pace.is_own_slowest),
            _ => false,
        };
        // A leader needs no room for copies, and equal disks lack it on all nodes at once.
        let is_harmless = |trouble: Trouble| is_foreign(trouble) || trouble == Trouble::NoRoomForCopies;
        let is_well =
            || first.troubles_of_node().iter().all(is_harmless) && !first.changer.hand_over.declines();
        Ok(first.history.node.preference.as_ref().map(|preference| preference.wish(&first.peers, is_well())))
    }

    pub(super) async fn leads_outside_zone(&self, _: GroupId) -> TransportResult<Vec<(GroupId, String)>> {
        let Some(preference) = &self.instance.history.node.preference else { return Ok(Vec::new()) };
        let further = self.groups.upgrade().map(|groups| groups.replicas.servers()).unwrap_or_default();
        let mut reasons = Vec::new();
        for instance in further.iter().map(|servers| &servers.instance).chain([&self.instance]) {
            // The directory's leader may be in any zone.
            if !instance.leads() || instance.group == DIRECTORY_GROUP {
                continue;
            }
            let term = instance.consensus.leadership().term;
            let membership = instance.consensus.membership();
            let voters: BTreeSet<NodeId> =
                membership.members.keys().filter(|id| membership.is_voter(**id)).map(|id| id.node).collect();
            let failure = instance.changer.hand_over.failure_in(term);
            if let Some(reason) = preference.why_outside(instance.group, term, &voters, failure) {
                reasons.push((instance.group, reason));
            }
        }
        Ok(reasons)
    }

    pub(super) async fn choose_leader(&self, _: Route, group: GroupId, term: u64) -> TransportResult<()> {
        if let Some(preference) = &self.instance.history.node.preference {
            preference.note_choice(group, term);
        }
        Ok(())
    }
}

/// Runs until the node stops.
pub(super) async fn follow(first: Arc<Instance>, preference: Arc<Preference>, election: Duration) {
    let mut pace = ReturnPace::default();
    let led_term = || first.leads().then(|| first.consensus.leadership().term);
    while first.stop.get().is_none() {
        let term = led_term();
        runtime::sleep(election).await;
        // These calls carry a `Route`, which tells an empty node that a cluster exists. So they are made only if that is certain.
        if !first.formation.takes_part() || first.consensus.committed().is_none() {
            continue;
        }
        let membership = first.consensus.membership();
        preference.refresh(&first.peers, &membership, |_| true).await;
        let telemetry = first.replica.telemetry();
        match preference.obstacle(&membership) {
            // The program's `tracing` subscriber may panic. The monitor reports that.
            Some(text) => _ = contain(|| telemetry.raise_alarm(ALARM, text, election * ALARM_ELECTIONS)),
            None => telemetry.end_alarm(ALARM),
        }

        // Act only if this node already led in this term before the sleep. Then `refresh` has asked the previous leader after its handover,
        // so that node does not count as steady, and does not get the leadership straight back.
        let Some(term) = term.filter(|term| led_term() == Some(*term)) else { continue };
        let successors = successors(&first, &preference, term);
        if successors.is_empty() || !pace.begins_attempt(ANY_RUN, Instant::now(), election * RETURN_ELECTIONS)
        {
            continue;
        }
        match first.changer.hand_over.run(Some(successors)).await {
            Ok(_) => crate::sometimes!("a leader hands over to the preferred zone"),
            Err(refusal) => {
                tracing::debug!(reason = refusal.reason, "cannot hand over to the preferred zone")
            }
        }
    }
}

/// The voters to which this leader of the first group should hand over. Empty if it should stay.
fn successors(first: &Instance, preference: &Preference, term: u64) -> BTreeSet<RaftId> {
    let Some(zone) = preference.in_force() else { return BTreeSet::new() };
    // A handover would break off a change of the members.
    if zone.nodes.contains(&first.identity.id.node)
        || preference.is_chosen_in(term)
        || !first.changer.is_idle()
    {
        return BTreeSet::new();
    }
    let membership = first.consensus.membership();
    let may_lead = |id: &RaftId| membership.is_voter(*id) && zone.steady.contains(&id.node);
    membership.members.keys().copied().filter(may_lead).collect()
}
