//! Commits offsets, looks them up, and deletes them.
//!
//! Both a commit and a look-up compare an offset with its partition's log. But clients fail or repeat the whole request if one
//! partition has an error. So for a shard that is down, both make do with what the group of the offsets knows.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::format::era::{self, Fork};
use lovebird_core::format::position::Position;
use lovebird_core::ports::extension::Backlog;
use lovebird_core::ports::transport::{GroupsRequest, Health, Read};
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use crate::broker::{Broker, Partition, REQUEST_TIMEOUT, View, unavailable};
use crate::epochs;
use crate::groups::election;
use crate::offsets::{ByPartition, Committed, Offsets};
use crate::peers::Awaited;
use crate::wire::groups::Membership;
use crate::wire::request::Commit;
use crate::wire::{Code, Each, Epoch, Response};

/// Kafka's own default.
const METADATA_BYTES_MAX: usize = 4096;

/// Stands for the time of a record that no replica could show. A restore at a cut keeps such an offset, and any other fork moves it back.
const UNKNOWN_TIME: u64 = u64::MAX;

/// When the last node has opened its port, the cluster gets this time to create the group for the offsets.
const CREATION_TIME: Duration = Duration::from_secs(5);

pub(crate) async fn commit(
    view: View<'_>,
    from: Membership<'_>,
    offsets: Each<'_, Commit<'_>>,
    out: &mut Response,
) {
    let stored = &OnceCell::new();
    let check = |partition: Partition, commit| async move {
        match describe(&partition, commit).await {
            Err(Code::NotLeaderOrFollower) => {
                let stored = stored.get_or_init(|| load(view, from.group)).await;
                stored.as_ref().map_err(|code| *code)?.describe_unseen(&partition, commit)
            }
            described => described,
        }
    };
    let checked = view.each(offsets, check).await;
    let valid: ByPartition = checked
        .iter()
        .filter_map(|((topic, number), at)| Some((((*topic).to_owned(), *number), at.clone().ok()?)))
        .collect();
    let stored = if valid.is_empty() { Ok(()) } else { store(view, from, valid).await };
    out.throttle(3).each(&checked, |out, at| {
        out.code(of_coordinator(if at.is_ok() { Code::of(&stored) } else { Code::of(at) }));
    });
}

async fn describe(partition: &Partition, commit: Commit<'_>) -> Result<Committed, Code> {
    let Commit { offset, epoch, metadata } = commit;
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(Code::OffsetMetadataTooLarge);
    }
    let index = partition.topic.index_of(offset.saturating_sub(1));
    // A client may commit before it has noticed a restore. Its successor would then skip new records.
    if let Some(epoch) = epoch
        && epochs::is_taken_back(partition, index, epoch).await?
    {
        return Err(Code::OffsetOutOfRange);
    }
    let position = |log: Backlog| Position::new(log.end.log(), index, log.time_ns.unwrap_or(0));
    let nearest = partition.backlog(index, false).await?;
    let after = if index <= nearest.end.index() {
        position(nearest)
    } else {
        partition
            .backlog(index, true)
            .await
            .map_or(Position::new(nearest.end.log(), index, UNKNOWN_TIME), position)
    };
    Ok(Committed { offset, metadata: metadata.to_owned(), after })
}

async fn store(view: View<'_>, from: Membership<'_>, offsets: ByPartition) -> Result<(), Code> {
    let id = from.group;
    let client = required_offsets_for(view, id).await?;
    let fits = election::coordinator(view.broker, &client).await?.commit(from, offsets).await?;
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
        Err(code) => (Stored::default(), code),
    };
    let all = || {
        stored
            .offsets
            .keys()
            .filter(|(topic, _)| view.topic(topic).is_ok())
            .map(|(topic, number)| ((&**topic, *number), ()))
            .collect()
    };
    let mut wanted = Vec::new();
    for (id @ (topic, number), ()) in asked.unwrap_or_else(all) {
        wanted.push((id, stored.offsets.get(&(topic.to_owned(), number)).cloned()));
    }
    let term = stored.term;
    let check = |partition: Partition, at: Option<Committed>| async move {
        let Some(mut at) = at else { return Ok(None) };
        // The client's first fetch will tell it that this offset is out of range.
        if partition.topic.is_of_earlier_log(at.offset) {
            return Ok(Some((at, None)));
        }
        // The topic has got another number of offsets for each record. The client gets its last record again.
        if partition.topic.index_of(at.offset.saturating_sub(1)) != at.after.index() {
            at.offset = partition.topic.offset_of(at.after.index());
        }
        match confirm(&partition, at.after).await.or_else(|_| confirm_unseen(at.after, term))? {
            Verdict::Valid(epoch) => Ok(Some((at, epoch))),
            Verdict::Rewound { offset, epoch } => {
                Ok(Some((Committed { offset: offset.min(at.offset), ..at }, Some(epoch))))
            }
            Verdict::Lost => Ok(None),
        }
    };
    let found = view.each(wanted, check).await;
    // Not all clients look at the error of a single partition. They would take it for "no offset", and begin somewhere else.
    if found.iter().any(|(_, at)| Code::of(at) == Code::NotLeaderOrFollower) {
        code = Code::CoordinatorLoadInProgress;
    }
    out.throttle(3).each(&found, |out, at| {
        let at = at.as_ref().ok().and_then(Option::as_ref);
        out.i64(at.map_or(-1, |(at, _)| at.offset))
            .epoch(5, at.and_then(|(_, epoch)| *epoch))
            .text(at.map_or("", |(at, _)| &at.metadata))
            .code(of_coordinator(code));
    });
    out.since(2, |out| out.code(of_coordinator(code)));
}

/// What the group of the offsets knows of one `group.id`.
#[derive(Default)]
struct Stored {
    offsets: ByPartition,
    /// That group's term, which shows when and how the cluster was last restored.
    term: u64,
}

impl Stored {
    /// Like [`describe`], if no replica of the shard answers. The previous offset names the log.
    fn describe_unseen(&self, partition: &Partition, commit: Commit<'_>) -> Result<Committed, Code> {
        // After no other code does librdkafka repeat a commit that has failed in only some partitions.
        const LATER: Code = Code::NotCoordinator;
        let previous =
            self.offsets.get(&(partition.topic.name.clone(), partition.number as i32)).ok_or(LATER)?;
        let index = partition.topic.index_of(commit.offset.saturating_sub(1));
        let after = if index == previous.after.index() {
            previous.after
        } else if commit.epoch.is_some_and(|epoch| epoch < epochs::of_term(self.term))
            || confirm_unseen(previous.after, self.term).is_err()
        {
            // A restore may have taken the record back, or the previous offset may name the log before a rescue.
            return Err(LATER);
        } else {
            Position::new(previous.after.log(), index, UNKNOWN_TIME)
        };
        Ok(Committed { offset: commit.offset, metadata: commit.metadata.to_owned(), after })
    }
}

async fn load(view: View<'_>, id: &str) -> Result<Stored, Code> {
    let Some(client) = offsets_for(view, id).await? else { return Ok(Stored::default()) };
    let offsets = client.query(id.to_owned(), Read::Linearizable).await.map_err(unavailable)?.answer;
    Ok(Stored { offsets, term: client.replica_status().await.map_err(unavailable)?.term })
}

/// Whether a stored offset still means the same.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// It is valid in this epoch, if that is known.
    Valid(Option<Epoch>),
    /// Nobody knows on which side of a fork its record was written. The client continues at this offset, or before it.
    Rewound { offset: i64, epoch: Epoch },
    /// A restore has lost its record. The client would skip the new records before that offset.
    Lost,
}

async fn confirm(partition: &Partition, after: Position) -> Result<Verdict, Code> {
    let log = match partition.backlog(after.index(), true).await {
        Ok(log) => log,
        // Without a majority, a replica can still judge the records that it has.
        Err(code) => {
            let log = partition.backlog(after.index(), false).await?;
            let can_judge = log.end.log() == after.log() || after.index() <= log.end.index();
            can_judge.then_some(log).ok_or(code)?
        }
    };
    let status = partition.status().await?;
    // For a purged record, a replica knows only the time of its snapshot, which can be later. At a cut, such a
    // difference is no sign of another record.
    let is_same_record = |time_ns| {
        let may_be_of_snapshot = after.index() < status.first || time_ns < after.time_ns();
        time_ns == after.time_ns() || (may_be_of_snapshot && era::began_at_cut(status.term))
    };
    let is_valid = log.end.log() == after.log()
        || (after.index() <= log.end.index() && log.time_ns.is_none_or(is_same_record));
    let epoch = epochs::of_term(status.term);
    if !is_valid && after.time_ns() == UNKNOWN_TIME {
        // This commit may have replaced a good one. Going back to the first fork repeats messages, but skips none.
        let fork = epochs::first_after(partition, 0, log.end.index()).await?;
        return Ok(Verdict::Rewound { offset: partition.topic.offset_of(fork), epoch });
    }
    Ok(if is_valid { Verdict::Valid(Some(epoch)) } else { Verdict::Lost })
}

/// Like [`confirm`], if no replica of the shard can tell. `term` is that of the group with the offsets.
fn confirm_unseen(after: Position, term: u64) -> Result<Verdict, Code> {
    let forked = era::of(term);
    if forked == 0 {
        // If the shard comes back with a fork, this epoch lets the client find it.
        return Ok(Verdict::Valid(Some(0)));
    }
    // A cut keeps the records of all offsets. Any other fork can have lost only records from before its time, which is its era.
    let written = era::first_term(0, Fork::Uneven, after.time_ns()).map_or(0, era::of);
    let is_kept = era::began_at_cut(term) || (after.time_ns() != UNKNOWN_TIME && written > forked);
    is_kept.then_some(Verdict::Valid(None)).ok_or(Code::NotLeaderOrFollower)
}

pub(crate) async fn delete(view: View<'_>, ids: BTreeSet<&str>, out: &mut Response) {
    out.throttle(0).count(ids.len());
    for id in ids {
        let deleted = async {
            let client = offsets_for(view, id).await?.ok_or(Code::GroupIdNotFound)?;
            let stored = client.query(id.to_owned(), Read::Linearizable).await.map_err(unavailable)?.answer;
            election::coordinator(view.broker, &client).await?.delete(id).await?;
            (!stored.is_empty()).then_some(()).ok_or(Code::GroupIdNotFound)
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
        && broker.peers(Awaited::All).await.are_all_members()
}

/// In these responses, another code says "try again".
fn of_coordinator(code: Code) -> Code {
    if code == Code::NotLeaderOrFollower { Code::NotCoordinator } else { code }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_of_a_silent_shard_is_withheld_only_if_a_fork_may_have_lost_its_record() {
        const SECOND: u64 = 1_000_000_000;
        const FORK: u64 = 1_800_000_000 * SECOND;
        let written = |time_ns| Position::new(1, 5, time_ns);
        let restored = era::first_term(7, Fork::AtCut, FORK).unwrap();
        let rescued = era::first_term(7, Fork::Uneven, FORK).unwrap();
        assert_eq!(confirm_unseen(written(FORK), 7), Ok(Verdict::Valid(Some(0))));
        assert_eq!(confirm_unseen(written(FORK - SECOND), restored), Ok(Verdict::Valid(None)));
        assert_eq!(confirm_unseen(written(FORK + SECOND), rescued), Ok(Verdict::Valid(None)));
        assert!(confirm_unseen(written(FORK - SECOND), rescued).is_err());
        assert!(confirm_unseen(written(UNKNOWN_TIME), rescued).is_err());
    }
}
