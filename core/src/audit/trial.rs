//! Lets replays judge an outvoted replica.

use std::time::Duration;

use super::verdict::{Poll, Replays, Verdict};
use super::{Audited, Auditor};
use crate::history::trial::trial;
use crate::ports::budget::Budget;
use crate::ports::runtime;
use crate::ports::transport::{Probe, Route, calls};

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
        let (to, _) = poll.ballots.iter().find(|(_, ballot)| ballot.serves && ballot.digest == majority)?;
        let route = Route { group: audited.group, from: audited.id, ..self.peers.route(*to) };
        let endpoint = self.peers.endpoint_of(self.disk_of(*to)?, &self.first.consensus.membership());
        let witness =
            runtime::timeout(TRIAL_TIMEOUT + self.election, calls::replay(&*endpoint, route, probe)).await;
        Some(poll.verdict(majority, own, replays(witness.ok().and_then(Result::ok).flatten())))
    }
}
