//! A node that can call the others, but that they cannot call, still leads well enough to stay the leader. Yet nobody can pass commands on
//! to it. It notices this because all nodes probe each other equally often.

use std::sync::{Arc, Weak};

use futures_util::{StreamExt, stream};

use crate::groups::Groups;
use crate::instance::Instance;
use crate::ports::runtime::lock;

/// So many probes must be answered while none arrives.
const PROBES: u32 = 10;

const HAND_OVERS_AT_ONCE: usize = 16;

/// Whether a majority of the voters answers this node, and nobody calls it. If so, the count begins again.
pub(super) fn is_closed(first: &Instance) -> bool {
    let membership = first.consensus.membership();
    let voters = || membership.members.keys().filter(|id| membership.is_voter(**id));
    let (mut answers, needed) =
        (lock(&first.peers.pace.answers_since_probed), PROBES * first.peers.patience().factor());
    let is_closed =
        2 * voters().filter(|id| answers.get(&id.node) >= Some(&needed)).count() > voters().count();
    if is_closed {
        answers.clear();
    }
    is_closed
}

pub(super) async fn hand_over_all(first: Arc<Instance>, groups: Weak<Groups>) {
    crate::throttled!(
        warn,
        "the other nodes cannot connect to this node, so it leads nothing: check its address and its firewall"
    );
    let further = groups.upgrade().map(|groups| groups.replicas.servers()).unwrap_or_default();
    let mut leading: Vec<_> =
        further.into_iter().map(|servers| servers.instance.clone()).chain([first]).collect();
    leading.retain(|instance| instance.leads());
    // After a failure, the next count leads to another attempt.
    let hand_over =
        |instance: Arc<Instance>| async move { drop(instance.changer.hand_over.run_briefly().await) };
    stream::iter(leading).for_each_concurrent(HAND_OVERS_AT_ONCE, hand_over).await;
}
