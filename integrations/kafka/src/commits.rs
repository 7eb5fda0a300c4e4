//! Commits offsets, looks them up, and deletes them.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::format::era;
use lovebird_core::format::position::Position;
use lovebird_core::ports::transport::{GroupsRequest, Health, Read};
use tokio::time::{Instant, sleep, timeout};

use crate::broker::{Broker, Partition, REQUEST_TIMEOUT, View, unavailable};
use crate::epochs;
use crate::groups::coordinator::Coordinator;
use crate::groups::members;
use crate::offsets::{ByPartition, Command, Committed, Offsets};
use crate::wire::groups::Membership;
use crate::wire::request::Commit;
use crate::wire::{Code, Each, Epoch, Response};

/// Kafka's own default.
const METADATA_BYTES_MAX: usize = 4096;

const AT_ONCE: usize = 64;

/// When the last node has opened its port, the cluster gets this time to create the group for the offsets.
const CREATION_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn commit(
    view: View<'_>,
    from: Membership<'_>,
    offsets: Each<'_, Commit<'_>>,
    out: &mut Response,
) {
    let checked = view.each(offsets, AT_ONCE, describe).await;
    let valid: ByPartition = checked
        .iter()
        .filter_map(|((topic, number), at)| Some((((*topic).to_owned(), *number), at.clone().ok()?)))
        .collect();
    let stored = if valid.is_empty() { Ok(()) } else { store(view, from, valid).await };
    out.throttle(3).each(&checked, |out, at| {
        out.code(of_coordinator(if at.is_ok() { Code::of(&stored) } else { Code::of(at) }));
    });
}

async fn describe(partition: Partition, commit: Commit<'_>) -> Result<Committed, Code> {
    let Commit { offset, epoch, metadata } = commit;
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(Code::OffsetMetadataTooLarge);
    }
    let index = partition.topic.index_of(offset.saturating_sub(1));
    // A client may commit before it has noticed a restore. Its successor would then skip new records.
    if let Some(epoch) = epoch
        && epochs::is_taken_back(&partition, index, epoch).await?
    {
        return Err(Code::OffsetOutOfRange);
    }
    let mut log = partition.backlog(index, false).await?;
    if log.end.index() < index {
        log = partition.backlog(index, true).await?;
    }
    let after = Position::new(log.end.log(), index, log.time_ns.unwrap_or(0));
    Ok(Committed { offset, metadata: metadata.to_owned(), after })
}

async fn store(view: View<'_>, from: Membership<'_>, offsets: ByPartition) -> Result<(), Code> {
    let id = from.group;
    let client = required_offsets_for(view, id).await?;
    members::admit_commit(view.broker, &client, from).await?;
    let fits = client.propose(Command::Commit(id.to_owned(), offsets)).await.map_err(unavailable)?.reply;
    if !fits {
        lovebird_core::throttled!(
            warn,
            id,
            "there is no room for more committed offsets: delete unused group ids with Kafka's tools"
        );
    }
    fits.then_some(()).ok_or(Code::InvalidCommitOffsetSize)
}

pub(crate) async fn look_up(view: View<'_>, id: &str, asked: Option<Each<'_, ()>>, out: &mut Response) {
    let (stored, mut code) = match load(view, id).await {
        Ok(stored) => (stored, Code::None),
        Err(code) => (ByPartition::new(), code),
    };
    let all = || {
        stored
            .keys()
            .filter(|(topic, _)| view.topic(topic).is_ok())
            .map(|(topic, number)| ((&**topic, *number), ()))
            .collect()
    };
    let mut wanted = Vec::new();
    for (id @ (topic, number), ()) in asked.unwrap_or_else(all) {
        wanted.push((id, stored.get(&(topic.to_owned(), number)).cloned()));
    }
    let found = view.each(wanted, AT_ONCE, confirm).await;
    if found.iter().any(|(_, at)| Code::of(at) == Code::NotLeaderOrFollower) {
        code = Code::NotCoordinator;
    }
    out.throttle(3).each(&found, |out, at| {
        let at = at.as_ref().ok().and_then(Option::as_ref);
        out.i64(at.map_or(-1, |(at, _)| at.offset))
            .epoch(5, at.map(|(_, epoch)| *epoch))
            .text(at.map_or("", |(at, _)| &at.metadata))
            .code(of_coordinator(code));
    });
    out.since(2, |out| out.code(of_coordinator(code)));
}

async fn load(view: View<'_>, id: &str) -> Result<ByPartition, Code> {
    let Some(client) = offsets_for(view, id).await? else { return Ok(ByPartition::new()) };
    Ok(client.query(id.to_owned(), Read::Linearizable).await.map_err(unavailable)?.answer)
}

/// Drops an offset whose record was lost in a restore. The client would otherwise skip the new records before that offset.
async fn confirm(partition: Partition, at: Option<Committed>) -> Result<Option<(Committed, Epoch)>, Code> {
    let Some(mut at @ Committed { after, .. }) = at else { return Ok(None) };
    // The topic has got another number of offsets for each record. The client gets its last record again.
    if partition.topic.index_of(at.offset.saturating_sub(1)) != after.index() {
        at.offset = partition.topic.offset_of(after.index());
    }
    let log = partition.backlog(after.index(), true).await?;
    let status = partition.status().await?;
    // For a purged record, a replica knows only the time of its snapshot, which can be later. At a cut, such a
    // difference is no sign of another record.
    let is_same_record = |time_ns| {
        let may_be_of_snapshot = after.index() < status.first || time_ns < after.time_ns();
        time_ns == after.time_ns() || (may_be_of_snapshot && era::began_at_cut(status.term))
    };
    let is_valid = log.end.log() == after.log()
        || (after.index() <= log.end.index() && log.time_ns.is_none_or(is_same_record));
    Ok(is_valid.then(|| (at, epochs::of_term(status.term))))
}

pub(crate) async fn delete(view: View<'_>, ids: BTreeSet<&str>, out: &mut Response) {
    out.throttle(0).count(ids.len());
    for id in ids {
        let deleted = async {
            let client = offsets_for(view, id).await?.ok_or(Code::GroupIdNotFound)?;
            if Coordinator::here(view.broker, &client).await?.has_members(id) {
                return Err(Code::NonEmptyGroup);
            }
            let committed = client.propose(Command::Delete(id.to_owned())).await.map_err(unavailable)?;
            committed.reply.then_some(()).ok_or(Code::GroupIdNotFound)
        };
        out.text(id).code(of_coordinator(Code::of(&deleted.await)));
    }
}

pub(crate) async fn required_offsets_for(view: View<'_>, id: &str) -> Result<Client<Offsets>, Code> {
    offsets_for(view, id).await?.ok_or_else(|| {
        lovebird_core::throttled!(
            warn,
            "Kafka's clients cannot commit offsets or join groups until all nodes have had --kafka, or the group `Offsets`"
        );
        Code::PolicyViolation
    })
}

/// Like [`offsets`], for a caller that must be allowed to use this `group.id`.
pub(crate) async fn offsets_for(view: View<'_>, id: &str) -> Result<Option<Client<Offsets>>, Code> {
    view.check_group(id).map_err(|(code, _)| code)?;
    offsets(view.broker).await.map_err(of_coordinator)
}

/// `None` if the cluster has no group for offsets.
pub(crate) async fn offsets(broker: &Broker) -> Result<Option<Client<Offsets>>, Code> {
    let begun = Instant::now();
    while broker.groups(Offsets::NAME).is_err() {
        // A node that is behind must not say "no offset": the client would begin somewhere else.
        let is_ready = broker.node.health() == Health::Ready;
        let is_late = begun.elapsed() > CREATION_TIME;
        if is_ready && (is_late || !is_expected(broker).await) {
            return Ok(None);
        } else if is_late {
            return Err(Code::NotCoordinator);
        }
        sleep(CREATION_TIME / 100).await;
    }
    let groups = timeout(REQUEST_TIMEOUT, broker.node.groups(Offsets::NAME)).await.map_err(unavailable)?;
    Ok(Some(groups.map_err(unavailable)?.group(0)))
}

async fn is_expected(broker: &Broker) -> bool {
    let report =
        broker.endpoint.groups(GroupsRequest { newer_than: u64::MAX, ..GroupsRequest::default() }).await;
    report.is_ok_and(|report| report.machines.iter().any(|name| name == Offsets::NAME))
        && broker.peers().await.are_all_members
}

/// In these responses, another code says "try again".
fn of_coordinator(code: Code) -> Code {
    if code == Code::NotLeaderOrFollower { Code::NotCoordinator } else { code }
}
