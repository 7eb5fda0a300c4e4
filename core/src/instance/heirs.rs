//! A leader whose snapshot [falls short](crate::history::shortfall) hands over to the voter with the longest history.
//!
//! If no such voter takes over, the follower gets the snapshot all the same. A group that lacks a replica would risk all its records.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;

use super::Instance;
use crate::format::identity::{RaftId, Standing};
use crate::history::shortfall::Shortfall;
use crate::ports::runtime;

/// Number of attempts to find a voter that takes over, one election timeout apart.
const ATTEMPTS: u32 = 5;

/// After a hand-over, the group does not return to this node for so many election timeouts.
const DECLINE_ELECTIONS: u32 = 10;

/// The alarm shows for this time.
const ALARM_TIME: Duration = Duration::from_secs(3600);

/// Decides about each shortfall. Runs for ever.
pub(super) async fn serve(instance: &Instance, election: Duration) {
    loop {
        let shortfall = instance.history.shortfalls.next().await;
        if must_send(instance, &shortfall, election).await {
            let Shortfall { follower: RaftId { node, .. }, index, permit, .. } = shortfall;
            // A feed that loses records says so itself.
            if permit.send(()).is_ok() && instance.history.keeper.retains() {
                let text = format!(
                    "node {node} gets no records up to log index {index}, although the retention keeps them: no voter with an older snapshot could lead. Read them from the other nodes before their disks are replaced"
                );
                instance.replica.telemetry().raise_alarm(&format!("records for {node}"), text, ALARM_TIME);
            }
        }
    }
}

async fn must_send(instance: &Instance, shortfall: &Shortfall, election: Duration) -> bool {
    let Instance { consensus, peers, changer, .. } = instance;
    for _ in 0..ATTEMPTS {
        let membership = &consensus.membership();
        // A follower that is down is no reason for an election, or for an alarm.
        if shortfall.permit.is_closed()
            || peers.greet(shortfall.follower, membership, election).await.is_none()
        {
            return false;
        }
        let is_candidate = |id: &RaftId| {
            membership.standing(*id) == Standing::Voter
                && ![peers.local().node, shortfall.follower.node].contains(&id.node)
        };
        let first_of =
            |id| async move { Some((peers.status(id, membership, election).await?.history?.first, id)) };
        let candidates: Vec<RaftId> = membership.members.keys().copied().filter(is_candidate).collect();
        let firsts = join_all(candidates.into_iter().map(first_of)).await;
        match firsts.iter().flatten().min().copied().filter(|(first, _)| *first <= shortfall.better) {
            Some((_, heir)) => {
                if let Some(on_demand) = consensus.on_demand() {
                    on_demand.decline_for(election * DECLINE_ELECTIONS);
                }
                if changer.hand_over.run(Some(BTreeSet::from([heir]))).await.is_ok() {
                    crate::sometimes!("a leader hands over to a voter with a longer history");
                    return false;
                }
            }
            None if firsts.contains(&None) => {}
            None => break,
        }
        runtime::sleep(election).await;
    }
    true
}
