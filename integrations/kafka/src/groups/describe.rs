//! Lists and describes consumer groups. A group exists while it has members or offsets.

use std::collections::{BTreeMap, BTreeSet};

use lovebird_core::ports::transport::Read;

use super::group::{Group, Phase};
use super::{election, roster};
use crate::broker::View;
use crate::commits::{self, offsets_for};
use crate::metadata::NO_OPERATIONS;
use crate::offsets::Offsets;
use crate::wire::{Code, Response};

/// The protocol type of a group that has only offsets.
const CONSUMER: &str = "consumer";

/// Clients ask all nodes, and add the answers up. So only the coordinator names groups.
pub(crate) async fn list(view: View<'_>, out: &mut Response) {
    let found = coordinated(view).await;
    out.throttle(1).code(Code::of(&found));
    let mut groups = found.unwrap_or_default();
    groups.retain(|id, _| view.check_group(id).is_ok());
    out.count(groups.len());
    for (id, protocol_type) in &groups {
        out.text(id).text(protocol_type);
    }
}

async fn coordinated(view: View<'_>) -> Result<BTreeMap<String, String>, Code> {
    const LATER: Code = Code::CoordinatorNotAvailable;
    view.may_read.then_some(()).ok_or(Code::ClusterAuthorizationFailed)?;
    let Some(offsets) = commits::offsets(view.broker).await.map_err(|_| LATER)? else {
        return Ok(BTreeMap::new());
    };
    let stored = Offsets::ids(&offsets, Read::Linearizable).await.ok_or(LATER)?;
    if election::find(view.broker, &offsets).await.ok_or(LATER)?.node != view.broker.node.id() {
        return Ok(BTreeMap::new());
    }
    let coordinator = election::coordinator(view.broker, &offsets).await.map_err(|_| LATER)?;
    let active = coordinator.active();
    coordinator.confirm().await.map_err(|_| LATER)?;
    Ok(stored.into_iter().map(|id| (id, CONSUMER.to_owned())).chain(active).collect())
}

pub(crate) async fn describe(view: View<'_>, ids: BTreeSet<&str>, out: &mut Response) {
    out.throttle(1).count(ids.len());
    for id in ids {
        if let Err(code) = describe_one(view, id, out).await {
            // No state, protocol type, protocol or members.
            out.code(code).text(id).text("").text("").text("").count(0);
        }
        out.since(3, |out| out.i32(NO_OPERATIONS));
    }
}

async fn describe_one(view: View<'_>, id: &str, out: &mut Response) -> Result<(), Code> {
    let Some(offsets) = offsets_for(view, id).await? else {
        write_group(id, &Group::default(), false, out);
        return Ok(());
    };
    let stored = offsets.query(id.to_owned(), Read::Linearizable).await.map_err(|_| Code::NotCoordinator)?;
    let coordinator = election::coordinator(view.broker, &offsets).await?;
    // This look can remove a silent member. It must not come back in a failover after it was reported as gone.
    let group = coordinator.with(id, |group, _| group.clone());
    coordinator.confirm().await?;
    write_group(id, &group, roster::has_offsets(&stored.answer), out);
    Ok(())
}

fn write_group(id: &str, group: &Group, has_offsets: bool, out: &mut Response) {
    out.code(Code::None).text(id);
    match group.phase {
        _ if group.members.is_empty() && has_offsets => out.text("Empty").text(CONSUMER).text(""),
        _ if group.members.is_empty() => out.text("Dead").text("").text(""),
        Phase::Joining { .. } => out.text("PreparingRebalance").text(&group.protocol_type).text(""),
        Phase::Syncing { .. } => out.text("CompletingRebalance").text(&group.protocol_type).text(""),
        Phase::Stable => out.text("Stable").text(&group.protocol_type).text(&group.protocol),
    };
    out.count(group.members.len());
    for (id, member) in &group.members {
        out.text(id).since(4, |out| out.optional_text(member.instance.as_deref()));
        out.text(&member.client_id).text(&member.host);
        out.bytes(member.metadata(&group.protocol).unwrap_or_default()).bytes(&member.assignment);
    }
}
