//! A leader whose snapshot [falls short](crate::history::shortfall) hands over to the voter with the longest history.
//!
//! If no such voter takes over, the follower gets the snapshot all the same. A group that lacks a replica would risk all its records.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Instance;
use crate::format::identity::{RaftId, Standing};
use crate::history::shortfall::Shortfall;
use crate::ports::runtime::{self, join_all};

/// Number of attempts to find a voter that takes over, one election timeout apart.
const ATTEMPTS: u32 = 5;

/// After a hand-over, the group does not return to this node for so many election timeouts.
const DECLINE_ELECTIONS: u32 = 10;

/// The alarm shows for this time.
const ALARM_TIME: Duration = Duration::from_secs(3600);

/// Decides about each shortfall. Runs for ever.
pub(super) async fn serve(instance: &Instance, election: Duration) {
    loop {
        decide(instance, instance.history.shortfalls.next().await, election).await;
    }
}

async fn decide(instance: &Instance, shortfall: Shortfall, election: Duration) {
    let Instance { consensus, peers, changer, log, history, replica, .. } = instance;
    let Shortfall { follower, index, better, permit } = shortfall;
    let (mut voters, mut failed) = (Vec::new(), BTreeSet::new());
    for _ in 0..ATTEMPTS {
        let membership = &consensus.membership();
        // A follower that is down is no reason for an election, or for an alarm.
        if permit.is_closed() || peers.greet(follower, membership, election).await.is_none() {
            return;
        }
        let is_other_voter = |id: &RaftId| {
            membership.standing(*id) == Standing::Voter
                && ![peers.local().node, follower.node].contains(&id.node)
        };
        let ask = |id| async move { Some((id, peers.status(id, membership, election).await?)) };
        let others: Vec<RaftId> = membership.members.keys().copied().filter(is_other_voter).collect();
        voters = join_all(others.into_iter().map(ask)).await;
        let best = voters
            .iter()
            .flatten()
            .filter_map(|(id, status)| Some((failed.contains(id), status.history.as_ref()?.first, *id)))
            .filter(|(_, first, _)| *first <= better)
            .min();
        if let Some((_, _, heir)) = best {
            changer.hand_over.decline_for(election * DECLINE_ELECTIONS);
            if changer.hand_over.run(Some(BTreeSet::from([heir]))).await.is_ok() {
                crate::sometimes!("a leader hands over to a voter with a longer history");
                return;
            }
            failed.insert(heir);
        } else if voters.iter().all(Option::is_some) {
            break;
        }
        runtime::sleep(election).await;
    }
    // After a restore, or with a retention that has grown, no node has the records.
    let may_exist = log.state().first_index <= index
        || voters.iter().any(|voter| voter.as_ref().is_none_or(|(_, status)| status.first <= index));
    // A feed that loses records says so itself.
    if permit.send(()).is_ok() && may_exist && history.keeper.retains() {
        let node = follower.node;
        let text = format!(
            "node {node} gets no records up to log index {index}, although the retention keeps them: no voter with an older snapshot \
             could lead. Read them from the other nodes before their disks are replaced"
        );
        replica.telemetry().raise_alarm(&format!("records for {node}"), text, ALARM_TIME);
    }
}
