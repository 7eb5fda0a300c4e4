//! Asks which records were skipped before this replica became a member.

use std::time::Duration;

use super::REPLY_TIMEOUT;
use super::jump::take_received_snapshot;
use crate::format::entry::EntryKind;
use crate::format::identity::{Membership, RaftId};
use crate::format::skip::{Verdicts, horizon_of};
use crate::instance::Instance;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::calls;
use crate::replica::guard::Stall;

/// Pause before the replica asks again.
const ASK_PAUSE: Duration = Duration::from_millis(50);

/// Number of bytes of entries that are searched for a change of the members at a time.
const READ_BYTES: usize = 4 << 20;

/// Makes one attempt to clear the record before which the replica waits.
pub(super) async fn ask(instance: &Instance, stall: Stall) {
    let gate = instance.replica.gate();
    instance.consensus.wake();
    if let Some((index, verdicts)) = clearance(instance, stall.index).await {
        let library = instance.replica.version_entry().versions.library;
        // After an error, the replica still waits, and asks again.
        drop(instance.at_gate(move |gate, _| gate.clear(index, verdicts, library)).await);
    }
    let moves_on = gate.changes.until(|| (gate.stall() != Some(stall)).then_some(()));
    if runtime::timeout(ASK_PAUSE, moves_on).await.is_err() {
        take_received_snapshot(instance, stall.index).await;
    }
}

async fn clearance(instance: &Instance, wanted: u64) -> Option<(u64, Verdicts)> {
    let own = instance.identity.id;
    let members = instance.consensus.membership();
    let leader = instance.consensus.leadership().leader?;
    // The leader is the best source, because a member that has missed a verdict is not elected.
    if leader != own && members.members.contains_key(&leader) {
        return clearance_of(instance, leader, &members, wanted).await;
    }
    let others: Vec<RaftId> = members.members.keys().copied().filter(|id| *id != own).collect();
    let asking: Vec<_> = others.iter().map(|id| clearance_of(instance, *id, &members, wanted)).collect();
    let answers: Vec<(u64, Verdicts)> = join_all(asking).await.into_iter().flatten().collect();
    let mut index = answers.iter().map(|(index, _)| *index).max().or((leader == own).then_some(0))?;

    // After a rescue, for example, all members from that time are gone. Nobody is left who could know more.
    let position = instance.replica.position();
    let is_orphan = others.iter().all(|id| !position.membership.members.contains_key(id));
    if index < wanted && leader == own && answers.len() == others.len() && is_orphan {
        let log = instance.log.clone();
        let next = position.last?.raft_index + 1;
        let entries = runtime::blocking(move || log.read(next..u64::MAX, READ_BYTES)).await.ok()?;
        let last = entries.iter().take_while(|entry| entry.header.kind != EntryKind::Membership).last()?;
        index = instance.log.numbering_at(last.header.raft_index)?.last_index;
    }
    Some((index, answers.into_iter().flat_map(|(_, verdicts)| verdicts).collect()))
}

/// `None` also if the member no longer knows whether the record `wanted` was skipped.
async fn clearance_of(
    instance: &Instance,
    id: RaftId,
    members: &Membership,
    wanted: u64,
) -> Option<(u64, Verdicts)> {
    let peers = &instance.peers;
    let member = peers.endpoint_of(id, members);
    match peers.in_time(id, REPLY_TIMEOUT, calls::verdicts(&*member, peers.route(id))).await {
        Ok(Ok((index, verdicts))) => (horizon_of(&verdicts) < wanted).then_some((index, verdicts)),
        _ => {
            peers.report_failure(id);
            None
        }
    }
}
