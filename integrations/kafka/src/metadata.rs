//! Tells a client which requests, brokers and topics there are, and which broker it should ask.

use std::collections::BTreeSet;

use lovebird_core::format::directory::Placement;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::runtime;

use crate::broker::{Broker, View};
use crate::peers::{Awaited, Peers};
use crate::wire::{APIS, Code, Response};

/// Stands for "not asked" in a field of permissions.
pub(crate) const NO_OPERATIONS: i32 = i32::MIN;

pub(crate) fn versions(code: Code, out: &mut Response) {
    out.code(code).count(APIS.len());
    for (api, oldest, newest) in APIS {
        out.i16(api as i16).i16(oldest).i16(newest);
    }
    out.throttle(1);
}

pub(crate) async fn topics<'a>(view: View<'a>, asked: Option<BTreeSet<&'a str>>, out: &mut Response) {
    let broker = view.broker;
    view.wait_for_groups(&Vec::from_iter(asked.iter().flatten().copied())).await;
    let declared = broker.settings.names();
    let all = || declared.iter().map(String::as_str);
    let wanted: Vec<&str> =
        all().filter(|name| asked.as_ref().is_none_or(|asked| asked.contains(name))).collect();
    if asked.is_none() {
        view.wait_for_groups(&wanted).await;
    }
    let (peers, epochs) = tokio::join!(broker.peers(Awaited::Majority), broker.epochs.refresh(view, &wanted));
    let directory = broker.node.directory();
    let status = broker.endpoint.status(0).await;
    let listed = peers.listed();
    out.throttle(3).count(listed.len());
    for (id, (host, port)) in listed {
        // The last field is the rack.
        out.i32(broker_id(*id)).text(host).i32((*port).into()).since(1, Response::no_text).no_tags();
    }
    let cluster = format!("{:016x}", status.map_or(0, |status| status.cluster.id.0));
    let controller = broker_id(leader(broker, &peers, 0, None));
    out.since(2, |out| out.text(&cluster)).since(1, |out| out.i32(controller));

    let names = asked.unwrap_or_else(|| all().filter(|name| view.topic(name).is_ok()).collect());
    out.count(names.len());
    for name in names {
        let (found, is_internal) = (view.topic(name).map(|(_, groups)| groups), 0);
        out.code(Code::of(&found)).text(name).since(1, |out| out.raw(&[is_internal]));
        let groups = found.unwrap_or_default();
        out.count(groups.len());
        for (number, group) in (0..).zip(groups) {
            let placement = directory.as_ref().and_then(|directory| directory.placements.get(&group));
            let leader = broker_id(leader(broker, &peers, group, placement));
            // Without an epoch, a client would stop looking for a restore. With one that is too low, it asks again.
            let epoch = epochs.get(&group).copied().unwrap_or(0);
            // Clients leave out a partition without a leader. But if this node is cut off, they should try another one.
            if broker.outages.is_down(group) && broker.has_leader() {
                out.code(Code::LeaderNotAvailable).i32(number).i32(-1);
            } else {
                out.code(Code::None).i32(number).i32(leader);
            }
            out.epoch(7, Some(epoch));
            // The replicas, those in sync, and those that are offline. Clients need to know only the leader.
            out.count(1).i32(leader).count(1).i32(leader).since(5, |out| out.count(0)).no_tags();
        }
        out.since(8, |out| out.i32(NO_OPERATIONS)).no_tags();
    }
    out.since(8, |out| out.i32(NO_OPERATIONS)).no_tags();
}

/// The best broker for a group: its leader, or else a replica, or else any that serves.
fn leader(broker: &Broker, peers: &Peers, group: GroupId, placement: Option<&Placement>) -> NodeId {
    let serves = |id: &NodeId| peers.serving.contains(id);
    let pick = |ids: &[NodeId], turn: usize| turn.checked_rem(ids.len()).map(|place| ids[place]);
    let replicas: Vec<_> = placement.into_iter().flat_map(Placement::voting_nodes).filter(serves).collect();
    placement
        .map_or_else(|| broker.node.leader(), |placement| Some(placement.leader))
        .filter(serves)
        .or_else(|| pick(&replicas, group as usize))
        .or_else(|| pick(&peers.serving, group as usize))
        // This node may be cut off from a majority that the client can reach.
        .or_else(|| {
            pick(
                &Vec::from_iter(peers.listed().into_iter().map(|(id, _)| *id)),
                runtime::random_u64() as usize,
            )
        })
        .unwrap_or(broker.node.id())
}

/// Kafka's ids have 31 bits. The modulus is a prime, so ids that differ only in their high bits stay apart.
pub(crate) fn broker_id(node: NodeId) -> i32 {
    (node % i32::MAX as u64) as i32
}
