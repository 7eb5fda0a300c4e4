//! Changes the members of one of a node's further groups, until they match the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::mpsc;

use super::changer::Changer;
use super::goal::Goal;
use crate::collections::CollectMap;
use crate::format::identity::{Membership, RaftId};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::Confirm;
use crate::ports::transport::refusal::Refusal;

/// Interval for asking a new replica how far it has applied the log.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The members that a group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WantedMembers {
    pub(crate) voters: BTreeSet<RaftId>,
    pub(crate) learners: BTreeSet<RaftId>,
}

impl WantedMembers {
    pub(crate) fn matches(&self, membership: &Membership) -> bool {
        membership.voters.as_slice() == std::slice::from_ref(&self.voters)
            && membership.members.keys().eq(self.voters.union(&self.learners))
    }

    fn goal(&self) -> Goal {
        let members = self.voters.union(&self.learners).map(|id| (*id, String::new())).collect_map();
        Goal { voters: self.voters.clone(), members, replaces: BTreeMap::new(), learner: None }
    }
}

impl Changer {
    /// Changes the members, on the leader. If this succeeds, the wanted membership is committed, and no earlier leader's change can
    /// follow it. After an error, call this again on whichever node leads. You can drop the future at any time.
    pub(crate) async fn reach(&self, wanted: &WantedMembers) -> Result<(), Refusal> {
        let _turn = self.acquire_permit("follow the directory")?;
        // The read index is an entry of this leader's term. Once it is committed, the uncommitted entries of earlier leaders are gone.
        let raft_index = self.consensus.read_index(Confirm::Quorum).await.map_err(Refusal::temporary)?;
        self.replica.wait_applied(raft_index).await;
        let (mut version, mut now) = self.latest_membership().await?;
        let (committed, _) = self.consensus.membership_committed().await.map_err(Refusal::temporary)?;
        if committed != Some(version) || now.is_joint() {
            return Err(Refusal::temporary("an earlier change is still in progress"));
        }
        if wanted.matches(&now) {
            return Ok(());
        }
        let _heartbeats = self.consensus.keep_heartbeats().await;
        let mut goal = wanted.goal();
        for id in wanted.voters.union(&wanted.learners).filter(|id| !now.members.contains_key(id)) {
            match self.peers.greet(*id, &now, self.election * 2).await {
                Some(answer) => self.check_versions(id.node, answer.versions).await?,
                // An absent learner must not hold up a change of the voters.
                None if wanted.learners.contains(id) => _ = goal.members.remove(id),
                None => {
                    return Err(Refusal::temporary(format!(
                        "node {} has not started its replica yet",
                        id.node
                    )));
                }
            }
        }
        // Nobody reads the progress, but a closed channel would cancel the change.
        let (progress, _unread) = mpsc::channel(1);
        let joining: Vec<RaftId> = goal.voters.iter().copied().filter(|id| !now.is_voter(*id)).collect();
        if !joining.is_empty() {
            let members = now.members.clone().into_iter().chain(goal.members.clone()).collect_map();
            let learning = Goal { members, ..Goal::of_joint(&now) };
            self.take_steps(version, now, learning, &progress).await?;
            (version, now) = self.latest_membership().await?;
            self.until_applied_by(&joining, &now).await?;
        }
        // The leader must hand over before it leaves. If no present voter stays, the new voters first join the leader.
        if !goal.voters.iter().any(|id| now.is_voter(*id)) {
            goal.voters.insert(self.peers.local());
            goal.members.insert(self.peers.local(), String::new());
        }
        let is_final = goal == wanted.goal();
        self.hand_over_if_removed(&now, &goal).await?;
        self.check_quorum_is_reachable(&now, &goal, &BTreeSet::new()).await?;
        self.take_steps(version, now, goal, &progress).await?;
        if is_final { Ok(()) } else { Err(Refusal::temporary("the members must change once more")) }
    }

    /// Waits until new replicas have applied everything that this leader has applied now. A replica that holds the log may still fail
    /// to apply it. As a voter, it could then take the group's majority away.
    async fn until_applied_by(&self, replicas: &[RaftId], now: &Membership) -> Result<(), Refusal> {
        let (target, deadline) = (self.replica.applied_index(), Instant::now() + self.election() * 4);
        for id in replicas {
            while self
                .peers
                .status(*id, now, self.election)
                .await
                .is_none_or(|status| status.applied < target)
            {
                if Instant::now() >= deadline {
                    return Err(Refusal::temporary(format!("node {} has not applied the log yet", id.node)));
                }
                runtime::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}
