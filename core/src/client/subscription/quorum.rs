//! Notices that the nodes of a subscription have no quorum. Without one, a subscription gets no records, just as if nobody wrote any.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::client::Nodes;
use crate::error::{Cause, SubscribeError};
use crate::format::identity::GroupId;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::{Endpoint, TransportError, calls};

/// How often the nodes are asked within `QuorumWatch::limit`, the time without a quorum after which a subscription fails.
const ROUNDS: u32 = 2;

/// Shortest pause between two rounds.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// A node gets at least this long for its answer.
const ANSWER_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Asks the nodes whether they have a quorum, while a reader waits for its next record.
pub(super) struct QuorumWatch {
    limit: Duration,
    /// Resolves at an outage. It outlasts a call of the reader's `next`, so that a caller who drops that future again and again still
    /// learns of the outage.
    asking: Option<BoxFuture<'static, ()>>,
}

impl QuorumWatch {
    pub(super) fn new(limit: Duration) -> Self {
        QuorumWatch { limit, asking: None }
    }

    /// Returns when no node has had a quorum for the time `limit`. You can drop the future at any time.
    pub(super) async fn outage(&mut self, nodes: &Arc<Nodes>) -> SubscribeError {
        let limit = self.limit;
        self.asking.get_or_insert_with(|| Box::pin(until_outage(nodes.clone(), limit))).await;
        let reason = format!(
            "no node that this subscriber reaches has had a quorum for {limit:?}, so it may be missing new records"
        );
        SubscribeError::Ended { reason, cause: Cause::Temporary }
    }

    /// Restarts the wait for an outage. Call this after each record, and after an outage.
    pub(super) fn reset(&mut self) {
        self.asking = None;
    }
}

async fn until_outage(nodes: Arc<Nodes>, limit: Duration) {
    let pause = (limit / ROUNDS).max(PAUSE_MIN);
    let mut lacking_since = None;
    loop {
        runtime::sleep(pause).await;
        let asked = Instant::now();
        if any_has_quorum(&nodes, pause.max(ANSWER_TIMEOUT_MIN)).await {
            lacking_since = None;
        } else if lacking_since.get_or_insert(asked).until(asked) >= limit {
            return;
        }
    }
}

/// Whether any node has a quorum. The preferred node usually has one, so the others are asked only if it has none.
async fn any_has_quorum(nodes: &Nodes, timeout: Duration) -> bool {
    let mut all = nodes.all();
    let (_, preferred) = all.remove(0);
    if has_quorum(preferred, nodes.group, timeout).await {
        return true;
    }
    let mut others = FuturesUnordered::new();
    for (_, node) in all {
        others.push(has_quorum(node, nodes.group, timeout));
    }
    while let Some(has_one) = others.next().await {
        if has_one {
            return true;
        }
    }
    false
}

async fn has_quorum(node: Arc<dyn Endpoint>, group: GroupId, timeout: Duration) -> bool {
    match runtime::timeout(timeout, calls::has_majority(&*node, group)).await {
        Ok(Ok(has_majority)) => has_majority,
        // A node that denies the call to this caller, gets the benefit of the doubt.
        Ok(Err(error)) => matches!(error, TransportError::Denied(_)),
        Err(_) => false,
    }
}
