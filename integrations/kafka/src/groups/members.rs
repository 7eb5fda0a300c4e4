//! Answers the requests by which consumers find their coordinator, join, stay and leave.

use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime;
use tokio::time::Instant;

use super::election;
use super::group::{Group, Member};
use crate::broker::View;
use crate::commits::{offsets_for, required_offsets_for};
use crate::metadata::broker_id;
use crate::peers::Awaited;
use crate::refusals::ONLY_READING;
use crate::wire::groups::{Join, Membership};
use crate::wire::{Code, Response};

/// `group` is `None` if a producer asks for the coordinator of its transactions.
pub(crate) async fn find_coordinator(view: View<'_>, group: Option<&str>, out: &mut Response) {
    out.throttle(1);
    match locate(view, group).await {
        Ok((id, (host, port))) => {
            out.code(Code::None).since(1, Response::no_text).i32(broker_id(id)).text(&host).i32(port.into())
        }
        Err((code, reason)) => out.code(code).since(1, |out| out.text(&reason)).i32(-1).text("").i32(-1),
    };
}

async fn locate(view: View<'_>, group: Option<&str>) -> Result<(NodeId, (String, u16)), (Code, String)> {
    let broker = view.broker;
    let group = group.ok_or((Code::TransactionalIdAuthorizationFailed, ONLY_READING.to_owned()))?;
    view.check_group(group)?;
    let no_leader =
        || (Code::CoordinatorNotAvailable, "the group with the offsets has no leader yet".to_owned());
    let node = match offsets_for(view, group).await.map_err(|_| no_leader())? {
        Some(offsets) => {
            // A group that has slept since a restart elects its leader only on demand.
            offsets.backlog(0, true).await.map_err(|_| no_leader())?;
            election::find(broker, &offsets).await.ok_or_else(no_leader)?.node
        }
        // A client that assigns its partitions can still learn here that it has no offsets.
        None => broker.node.id(),
    };
    Ok((node, broker.peers(Awaited::Node(node)).await.addresses.remove(&node).ok_or_else(no_leader)?))
}

pub(crate) async fn join(view: View<'_>, join: Join<'_>, out: &mut Response) {
    out.throttle(2);
    match try_to_join(view, &join, out).await {
        Ok(joined) => *out = joined,
        // No generation, protocol, leader or members.
        Err(code) => _ = out.code(code).i32(-1).text("").text("").text(join.member).count(0),
    }
}

/// Completes a copy of the response, because the generation can still fail to be stored.
async fn try_to_join(view: View<'_>, join: &Join<'_>, begun: &Response) -> Result<Response, Code> {
    if join.group.is_empty() {
        return Err(Code::InvalidGroupId);
    }
    let offsets = required_offsets_for(view, join.group).await?;
    let coordinator = election::coordinator(view.broker, &offsets).await?;
    let id = match join.member {
        "" => format!("{}-{:016x}", join.client_id, runtime::random_u64()),
        known => known.to_owned(),
    };
    let host = view.caller.address.map(|address| format!("/{}", address.ip())).unwrap_or_default();
    let member = Member::new(join, host, Instant::now());
    let replaced = coordinator.with(join.group, |group, _| group.members.get(&id).map_or(0, Member::bytes));
    coordinator.check_room(member.bytes().saturating_sub(replaced))?;
    let admitted =
        coordinator.with(join.group, |group, now| group.join(&id, member, join.protocol_type, now));
    let step = |group: &mut Group, now| {
        admitted?;
        group.poll_join(&id, join.instance, now).map_ok(|()| with_generation(group, &id, begun.clone()))
    };
    coordinator.wait(view.broker, &offsets, join.group, step).await
}

fn with_generation(group: &Group, id: &str, mut out: Response) -> Response {
    out.code(Code::None).i32(group.generation).text(&group.protocol).text(&group.leader).text(id);
    // Only the leader needs to know the members.
    let shown = if id == group.leader { group.members.len() } else { 0 };
    out.count(shown);
    for (id, member) in group.members.iter().take(shown) {
        out.text(id).since(5, |out| out.optional_text(member.instance.as_deref()));
        out.bytes(member.metadata(&group.protocol).unwrap_or_default());
    }
    out
}

pub(crate) async fn sync(
    view: View<'_>,
    from: Membership<'_>,
    assignments: Vec<(&str, &[u8])>,
    out: &mut Response,
) {
    let synced = async {
        let offsets = required_offsets_for(view, from.group).await?;
        let bytes = assignments.iter().map(|(_, assignment)| assignment.len()).sum();
        let coordinator = election::coordinator(view.broker, &offsets).await?;
        coordinator.check_room(bytes)?;
        let step = |group: &mut Group, now| group.poll_sync(from, &assignments, now);
        coordinator.wait(view.broker, &offsets, from.group, step).await
    };
    let assignment = synced.await;
    out.throttle(1).code(Code::of(&assignment)).bytes(&assignment.unwrap_or_default());
}

pub(crate) async fn heartbeat(view: View<'_>, from: Membership<'_>, out: &mut Response) {
    let result = change(view, from.group, |group, now| group.heartbeat(from, now)).await;
    out.throttle(1).code(Code::of(&result));
}

pub(crate) async fn leave(view: View<'_>, group: &str, member: &str, out: &mut Response) {
    let result = change(view, group, |group, now| group.leave(member, now)).await;
    out.throttle(1).code(Code::of(&result));
}

async fn change(
    view: View<'_>,
    id: &str,
    step: impl FnOnce(&mut Group, Instant) -> Result<(), Code>,
) -> Result<(), Code> {
    let offsets = required_offsets_for(view, id).await?;
    let coordinator = election::coordinator(view.broker, &offsets).await?;
    let result = coordinator.with(id, step);
    coordinator.confirm().await.and(result)
}
