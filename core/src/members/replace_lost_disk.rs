//! A node with a new disk replaces its old incarnation, without an operator's help.
//!
//! By starting the node with `IfEmpty::Replace`, the operator confirms that the old disk is lost. The rest is an ordinary change of the
//! members. The node asks for this change as an operator would, and retries until the change is done. The replacement continues even if the
//! leader or this node crashes. After a restart, this node reads from the membership which incarnation it replaces
//! ([`Membership::replaces`]).
//!
//! The process on the old disk may still run, or somebody may start it again. The old incarnation can vote until the new incarnation has
//! replaced it. After that, the old incarnation does not try to become a voter again. The operator may start the node on yet another new
//! disk before the change is done. Then only the incarnation on the latest disk stays a member.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;

use crate::format::identity::{GroupId, Membership, RaftId};
use crate::peers::Peers;
use crate::ports::runtime::{self, Patience};
use crate::ports::transport::{Change, ChangeReply, ChangeRequest, Endpoint, Standing};
use crate::raft::Consensus;

/// Pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a reply. If the node that was asked is silent for this long, this node asks the next node. The silent node may have crashed,
/// or the connection may be broken without an error. A long catch-up does not cause a timeout, because progress reports arrive at shorter
/// intervals. It is safe to ask another node for the same change.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this incarnation can stop asking for the change. It can stop if it has replaced the old incarnation. It can also stop if the
/// node has a later incarnation that replaces this one.
fn is_done(own: RaftId, membership: &Membership) -> bool {
    let has_place = match membership.standing(own) {
        Standing::Voter | Standing::Leaving => true,
        Standing::Joining => false,
        Standing::Learner => {
            membership.members.contains_key(&own)
                && membership.members.keys().all(|id| id.node != own.node || *id == own)
        }
    };
    has_place || membership.replacement(own).is_some()
}

/// Whether this node is replacing an earlier incarnation that is still a member.
pub(crate) fn is_replacing(own: RaftId, membership: &Membership) -> bool {
    if let Some(earlier) = membership.replaces.get(&own) {
        return earlier.iter().any(|id| membership.members.contains_key(id));
    }
    // Before the first version entry, a membership records no replacements. But a replaced voter never becomes a learner. So if one
    // incarnation votes and the other does not, the learner is the new one.
    let is_learner = membership.members.contains_key(&own) && !membership.is_voter(own);
    is_learner && membership.members.keys().any(|id| id.node == own.node && membership.is_voter(*id))
}

/// Asks other nodes to replace the old incarnation. Retries until the change is done.
pub(crate) async fn replace_lost_disk(consensus: Consensus, peers: Arc<Peers>, group: GroupId) {
    let own = peers.local();
    let change = Change::Replace { old: own.node, node: own.node, address: peers.own_address() };
    let request = ChangeRequest { group, change, expected: None, forwarded: false, incarnation: 0 };
    while !is_done(own, &consensus.membership()) {
        if consensus.fatal().is_some() {
            return;
        }
        for address in peers.others(&consensus.membership()) {
            match ask(&*peers.endpoint(&address), request.clone(), peers.patience()).await {
                Ok(()) => break,
                Err(reason) => {
                    crate::throttled!(info, %address, reason, "this node has not replaced its lost disk in the cluster yet")
                }
            }
        }
        runtime::sleep(RETRY_INTERVAL).await;
    }
    match consensus.membership().replacement(own) {
        Some(later) => {
            tracing::warn!(%later, "this node was started on a newer disk, which replaces this one")
        }
        None => tracing::info!("this node has replaced its lost disk in the cluster"),
    }
}

/// Asks one node for the change, and waits as long as that node reports progress.
async fn ask(endpoint: &dyn Endpoint, request: ChangeRequest, patience: &Patience) -> Result<(), String> {
    let begun = patience.timeout(REPLY_TIMEOUT, endpoint.change(request)).await;
    let mut replies = begun.map_err(|_| "no answer".to_owned())?.map_err(|e| e.to_string())?;
    loop {
        match patience
            .timeout(REPLY_TIMEOUT, replies.next())
            .await
            .map_err(|_| "the node has stopped answering".to_owned())?
        {
            Some(Ok(ChangeReply::CatchingUp { following, last, .. })) => {
                crate::throttled!(info, held = following.held, last, "this node catches up");
            }
            Some(Ok(ChangeReply::Done { .. })) => return Ok(()),
            Some(Ok(ChangeReply::Refused { reason, .. } | ChangeReply::Unknown { reason })) => {
                return Err(reason);
            }
            Some(Err(error)) => return Err(error.to_string()),
            None => return Err("the replies ended without a result".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_record_only_the_learner_beside_a_voter_replaces() {
        let (old, new, other) = (RaftId::new(1, 9), RaftId::new(1, 5), RaftId::new(2, 1));
        let members = [old, new, other].map(|id| (id, String::new())).into();
        let membership = Membership { voters: vec![[old].into()], members, ..Membership::default() };
        let replacing = [old, new, other, RaftId::new(1, 7)].map(|id| is_replacing(id, &membership));
        assert_eq!(replacing, [false, true, false, false]);
    }
}
