//! Lets replays judge an outvoted replica.

use std::sync::Arc;
use std::time::Duration;

use super::verdict::{Poll, Replays, Verdict};
use super::{Audited, Auditor};
use crate::format::identity::RaftId;
use crate::history::trial::{trial, unordered_digest};
use crate::ports::budget::Budget;
use crate::ports::runtime;
use crate::ports::transport::{Endpoint, Probe, Route, calls};

/// The replica serves during its trial. So replays that take longer than this count as impossible.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(10);

impl Audited {
    /// Replays the records of a probe; see [`trial`]. `None` if that is impossible.
    pub(crate) async fn replay(&self, probe: Probe, enough: Option<u64>) -> Option<Option<u64>> {
        let replaying = async {
            let seat = self.history.replay(&Budget::new(0).account(), 0).await.ok()?;
            Some(seat.run(trial(probe, enough), |_| {}).await.ok()?.0)
        };
        runtime::timeout(TRIAL_TIMEOUT, replaying).await.ok()?
    }

    /// The [`unordered_digest`] of the outputs that this replica has given. Only a state on disk stores them.
    pub(crate) async fn unordered_digest(&self, probe: Probe) -> Option<u64> {
        let Probe::Outcomes { after, last } = probe else { return None };
        self.replica.store()?;
        let reading = async {
            self.replica.wait_index(last).await;
            let seat = self.history.replay_outputs(&Budget::new(0).account(), after).await.ok()?;
            Some(seat.run(unordered_digest(after, last), |_| {}).await.ok()?.0)
        };
        runtime::timeout(TRIAL_TIMEOUT, reading).await.ok()?
    }
}

impl Auditor {
    /// `None` unless serving replicas have outvoted this one.
    pub(super) async fn hold_trial(&self, audited: &Audited, poll: &Poll, probe: Probe) -> Option<Verdict> {
        let majority =
            poll.majority(|ballot| ballot.serves).filter(|majority| *majority != poll.own_digest())?;
        let replays = |result: Option<Option<u64>>| {
            result.map_or(Replays::Impossible, |same| same.map_or(Replays::Differ, Replays::Agree))
        };
        // During an upgrade, each record may differ. One replay that agrees with this replica then rules out a stop.
        let enough = poll.majority(|ballot| ballot.has_same_build).is_none().then(|| poll.own_digest());
        let own = replays(audited.replay(probe, enough).await);
        let alone = poll.verdict(majority, own, Replays::Impossible);
        if !alone.stops() {
            return Some(alone);
        }
        let agreeing = poll.ballots.iter().filter(|(_, ballot)| ballot.serves && ballot.digest == majority);
        let witnesses: Vec<RaftId> = agreeing.map(|(id, _)| *id).collect();
        if self.differs_only_in_order(audited, &witnesses, probe).await {
            return Some(Verdict::Reordered);
        }
        let (endpoint, route) = self.way_to(audited, *witnesses.first()?)?;
        let witness =
            runtime::timeout(TRIAL_TIMEOUT + self.election, calls::replay(&*endpoint, route, probe)).await;
        Some(poll.verdict(majority, own, replays(witness.ok().and_then(Result::ok).flatten())))
    }

    /// A state on disk has no replays that could expose a `HashMap`. So its stored outputs are compared with
    /// those of the first witness that still has them.
    async fn differs_only_in_order(&self, audited: &Audited, witnesses: &[RaftId], probe: Probe) -> bool {
        let Some(own) = audited.unordered_digest(probe).await else { return false };
        for witness in witnesses {
            let Some((endpoint, route)) = self.way_to(audited, *witness) else { continue };
            let asking = calls::unordered_digest(&*endpoint, route, probe);
            if let Ok(Ok(Some(theirs))) = runtime::timeout(TRIAL_TIMEOUT + self.election, asking).await {
                return theirs == own;
            }
        }
        false
    }

    fn way_to(&self, audited: &Audited, witness: RaftId) -> Option<(Arc<dyn Endpoint>, Route)> {
        let route = Route { group: audited.group, from: audited.id, ..self.peers.route(witness) };
        let endpoint = self.peers.endpoint_of(self.disk_of(witness)?, &self.first.consensus.membership());
        Some((endpoint, route))
    }
}
