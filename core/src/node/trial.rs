//! Ends a [trial](crate::format::fork) on all nodes.
//!
//! 1. A node whose cluster began as a trial takes it for one, unless its own disk says that it was declared real.
//! 2. The node that gets an operator's declaration stores it, and tells all members. The call succeeds once a majority has stored it.
//! 3. Each node that still takes the cluster for a trial asks the members at intervals. So it also learns of the declaration if it was
//!    down, joins later, or has lost its disk.
//!
//! A declaration is never taken back. So the nodes need no log to agree on it, and the word of one member is enough.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::handler::Handler;
use crate::format::identity::{GroupId, Membership, RaftId};
use crate::instance::Instance;
use crate::monitoring::troubles::Trouble;
use crate::ports::runtime::{self, Task, join_all};
use crate::ports::transport::{Refusal, Route, TransportError, TransportResult, calls};

/// A node asks the members at this interval.
const INTERVAL: Duration = Duration::from_secs(1);

/// A member may have to sync its disk before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

const ALARM: &str = "trial";
const ALARM_TIME: Duration = Duration::from_hours(24 * 365 * 50);
const ALARM_TEXT: &str = "this cluster is a trial restore, so it sends nothing to other systems, reads no source and runs no \
                          leader's task. If it replaces the cluster that its data comes from, run `lovebird declare-real`";

/// In a trial, shows the trouble, and starts the task that waits for the declaration.
pub(super) fn watch(first: Arc<Instance>) -> Option<Task> {
    if !first.history.node.trial.is_on() {
        return None;
    }
    first.replica.telemetry().raise(Trouble::Trial, ALARM, ALARM_TEXT.to_owned(), ALARM_TIME);
    Some(runtime::spawn(async move {
        while first.history.node.trial.is_on() {
            let answers = exchange(&first, &first.consensus.membership()).await;
            if answers.values().any(|is_real| *is_real)
                && let Err(error) = end(&first).await
            {
                crate::throttled!(warn, %error, "cannot store that the cluster is the real one");
            }
            runtime::sleep(INTERVAL).await;
        }
    }))
}

/// Stores the declaration, and then acts on it.
async fn end(first: &Instance) -> io::Result<()> {
    let trial = &first.history.node.trial;
    if trial.is_on() {
        trial.end().await?;
        first.replica.telemetry().end_alarm(ALARM);
        tracing::info!("an operator has declared this cluster the real one");
    }
    Ok(())
}

/// Tells the other members whether the cluster is real, as far as this node knows. Returns what those that answer know then.
async fn exchange(first: &Instance, membership: &Membership) -> BTreeMap<RaftId, bool> {
    let peers = &first.peers;
    let is_real = !first.history.node.trial.is_on();
    let others = membership.members.keys().copied().filter(|id| *id != peers.local());
    let asked: Vec<_> = others
        .map(|id| async move {
            let endpoint = peers.endpoint_of(id, membership);
            let asking = calls::exchange_declaration(&*endpoint, peers.route(id), is_real);
            Some((id, peers.in_time(id, ANSWER_TIMEOUT, asking).await.ok()?.ok()?))
        })
        .collect();
    join_all(asked).await.into_iter().flatten().collect()
}

impl Handler {
    pub(super) async fn is_trial(&self, _: GroupId) -> TransportResult<bool> {
        Ok(self.instance.history.node.trial.is_on())
    }

    pub(super) async fn declare_real(&self, first: GroupId) -> TransportResult<Result<(), Refusal>> {
        self.running()?;
        if first != 0 {
            return Err(TransportError::refusal("only group 0 takes the declaration"));
        }
        self.store_declaration().await?;
        let membership = self.instance.consensus.membership();
        let mut knows = exchange(&self.instance, &membership).await;
        knows.insert(self.instance.peers.local(), true);
        Ok(match membership.is_majority(|id| knows.get(&id) == Some(&true)) {
            true => Ok(()),
            false => Err(Refusal::temporary("this node has stored the declaration, but no majority has yet")),
        })
    }

    pub(super) async fn exchange_declaration(&self, _: Route, is_real: bool) -> TransportResult<bool> {
        if is_real {
            self.store_declaration().await?;
        }
        Ok(!self.instance.history.node.trial.is_on())
    }

    async fn store_declaration(&self) -> TransportResult<()> {
        let stored = end(&self.instance).await;
        stored.map_err(|error| TransportError::refused("the declaration cannot be stored", &error))
    }
}
