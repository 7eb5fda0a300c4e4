//! The clients of a plan. They draw the workload's commands and queries, and record what they are told.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use lovebird::check::Rng;
use lovebird::check::engine::{Exchange, Family, Finding, Knowledge, Types};
use lovebird_core::client::{Client, Committed};
use lovebird_core::error::{Cause, ProposeError};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::programs::newest_version;
use super::recording::{Fate, Recording, Sent};
use super::untyped::{Encoded, Untyped};
use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::lock;
use crate::plan::{self, Op, OpKind, Plan, ReadKind};
use crate::trace::Stage;

/// A caller that insists waits this often for the outcome of its command.
const TRIES: u32 = 5;

/// What all clients share.
pub(super) struct Clients {
    recording: Arc<Recording>,
    /// The acknowledged proposals, by the name of their family.
    exchanges: Mutex<BTreeMap<String, Vec<Exchange>>>,
    /// The families whose old clients take part, with the newest version of the previous release.
    old_senders: Vec<(Family, u32)>,
    has_drift: bool,
    is_stopped: AtomicBool,
}

/// One client, with a handle for each group of the recording.
pub(super) struct Caller {
    all: Arc<Clients>,
    address: u64,
    handles: Vec<Client<Untyped>>,
    group_ids: Vec<GroupId>,
}

/// A proposal on its way.
struct Drawn {
    id: u64,
    /// The position of its group.
    position: usize,
    bytes: Bytes,
    is_previous: bool,
}

impl Clients {
    pub(super) fn new(plan: &Plan, recording: Arc<Recording>) -> Arc<Clients> {
        let previous = recording.definition.previous.families.iter();
        let old_senders = previous.filter(|family| plan.has_builds() && family.commands.is_some());
        Arc::new(Clients {
            old_senders: old_senders.map(|family| (family.clone(), newest_version(family))).collect(),
            recording,
            exchanges: Mutex::default(),
            has_drift: plan.has_drift(),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// `groups` has the id of each group of the recording.
    pub(super) fn connect(
        self: &Arc<Self>,
        cluster: &Cluster,
        groups: &[GroupId],
        plan: &plan::Client,
    ) -> Caller {
        let mut nodes = plan.only_node.map_or_else(|| cluster.ids(), |node| vec![node]);
        let first = plan.address as usize % nodes.len();
        nodes.rotate_left(first);
        let timeout = Duration::from_millis(plan.timeout_ms);
        let handle = |group: &GroupId| {
            cluster.client(plan.address, *group, nodes.clone()).retyped().with_timeout(timeout)
        };
        Caller {
            all: self.clone(),
            address: plan.address,
            handles: groups.iter().map(handle).collect(),
            group_ids: groups.to_vec(),
        }
    }

    /// Each caller ends after its current operation.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn choose_family(&self, rng: &mut Rng, fits: fn(&Family) -> bool) -> Option<&Family> {
        let families: Vec<&Family> =
            self.recording.definition.current.families.iter().filter(|it| fits(it)).collect();
        (!families.is_empty()).then(|| *rng.one_of(&families))
    }

    /// The lowest version that is in force in the groups of a family.
    fn version_of(&self, family: &Family) -> u32 {
        let groups = self.recording.groups.iter().filter(|group| group.family.name == family.name);
        groups.map(|group| group.history().version).min().unwrap_or(1)
    }

    fn draw<T>(
        &self,
        family: &Family,
        draw: impl FnOnce(Knowledge<'_>) -> Result<Option<T>, Finding>,
    ) -> Option<T> {
        let exchanges = lock(&self.exchanges);
        let earlier = exchanges.get(&family.name).map_or(&[][..], Vec::as_slice);
        let knowledge =
            Knowledge { time_ns: self.recording.log_time_ns(), version: self.version_of(family), earlier };
        draw(knowledge).inspect_err(|finding| self.recording.report(finding)).ok()?
    }

    /// Until the versions switch, half of the commands come from old clients.
    fn draw_command(&self, rng: &mut Rng) -> Option<Drawn> {
        let id = rng.any();
        let prefers_old = rng.coin_flip();
        let family = self.choose_family(rng, |family| family.commands.is_some())?;
        let old = self.old_senders.iter().find(|(old, _)| old.name == family.name);
        let old = old.filter(|(_, newest)| prefers_old && self.version_of(family) <= *newest);
        let sender = old.map_or(family, |(old, _)| old);
        let proposal = self.draw(family, |knowledge| sender.draw_command(knowledge, rng))?;
        let position = self.recording.position(&family.name, proposal.group);
        Some(Drawn { id, position, bytes: proposal.bytes.into(), is_previous: old.is_some() })
    }
}

impl Caller {
    /// Executes the operations one after the other.
    pub(super) async fn run(self: Arc<Self>, from: Duration, ops: Vec<Op>) {
        runtime::sleep(from).await;
        for Op { pause_ms, seed, kind } in ops {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            let has_enough = lock(&self.all.recording.growth).is_enough();
            if has_enough || self.all.is_stopped.load(Ordering::Relaxed) {
                return;
            }
            let rng = |number| Rng::new(seed, number);
            match kind {
                OpKind::Read(kind) => self.read(kind, rng(0)).await,
                OpKind::ReadBurst { reads } => {
                    join_all((0..reads).map(|number| self.read(ReadKind::Linearizable, rng(number)))).await;
                }
                OpKind::Burst { commands } | OpKind::NewSession { commands } => {
                    join_all((0..commands).map(|number| self.propose(kind, rng(number)))).await;
                }
                _ => drop(self.propose(kind, rng(0)).await),
            }
        }
    }

    /// Draws a command, and proposes it. Returns the error, if there is one.
    pub(super) async fn propose(&self, kind: OpKind, mut rng: Rng) -> Option<ProposeError> {
        let Drawn { id, position, bytes, is_previous } = self.all.draw_command(&mut rng)?;
        let Recording { checker, groups, .. } = &*self.all.recording;
        let group = &groups[position];
        let types = group.family.types;
        let shown = format!("{}: {}", group.label(), Types::show(types.proposal, &bytes));
        let operation = checker.begin_operation(self.address, "propose", || shown);
        let number = group.history().sent.len();
        let seen_before = group.history().seen;
        let session = (kind != OpKind::NoSession).then_some(self.address);
        group.history().sent.push(Sent {
            proposal: bytes.clone(),
            session,
            seen_before,
            is_previous,
            fate: Fate::Unknown,
        });

        let end = |stage, detail: String| checker.end_operation(self.address, operation, stage, || detail);
        let outcome = send(&self.handles[position], kind, Encoded(bytes.to_vec())).await;
        if let Some(result) = &outcome {
            checker.on_outcome(self.group_ids[position], self.address, result.as_ref().err());
        }
        match outcome {
            Some(Ok(Committed { index, reply, .. })) => {
                let reply = Bytes::from(reply.0);
                end(Stage::Succeeded(index), Types::show(types.reply, &reply));
                checker.count(|stats| stats.acknowledged += 1);
                let exchange = Exchange { id, proposal: bytes.to_vec(), reply: reply.clone() };
                lock(&self.all.exchanges).entry(group.family.name.clone()).or_default().push(exchange);
                let mut history = group.history();
                history.seen = history.seen.max(index);
                history.sent[number].fate = Fate::Acknowledged { index, reply };
                None
            }
            Some(Err(error @ ProposeError::NotCommitted { .. })) => {
                end(Stage::Failed, error.to_string());
                checker.count(|stats| stats.not_committed += 1);
                group.history().sent[number].fate = Fate::NotCommitted;
                Some(error)
            }
            Some(Err(error)) => {
                end(Stage::Unknown, error.to_string());
                checker.count(|stats| match error {
                    ProposeError::Expired { .. } => stats.expired += 1,
                    _ => stats.unknown += 1,
                });
                Some(error)
            }
            None => {
                end(Stage::Unknown, "the caller stopped waiting".to_owned());
                checker.count(|stats| stats.unknown += 1);
                None
            }
        }
    }

    /// Draws a query, and asks it.
    pub(super) async fn read(&self, kind: ReadKind, mut rng: Rng) {
        let Some(family) = self.all.choose_family(&mut rng, |family| family.queries.is_some()) else {
            return;
        };
        let position = self.all.recording.position(&family.name, rng.below(family.count.into()) as u32);
        let Some(query) = self.all.draw(family, |knowledge| family.draw_query(knowledge, &mut rng)) else {
            return;
        };
        let query = Bytes::from(query);
        let Recording { checker, groups, .. } = &*self.all.recording;
        let group = &groups[position];
        let (kind, read, index_min) = guarantee(kind, group.history().seen, self.all.has_drift);
        let shown = format!("{}: {}", group.label(), Types::show(family.types.query, &query));
        let operation = checker.begin_operation(self.address, kind.kind(), || shown);
        group.history().queries.insert(query.clone());

        let answered = match self.handles[position].query(Encoded(query.to_vec()), read).await {
            Ok(answered) => answered,
            // If the service is at fault, the verdict finds that.
            Err(error) => {
                checker.count(|stats| stats.reads_failed += 1);
                return checker.end_operation(self.address, operation, Stage::Failed, || error.to_string());
            }
        };
        let index = answered.index;
        let shown = Types::show(family.types.answer, &answered.answer.0);
        checker.end_operation(self.address, operation, Stage::Succeeded(index), || shown);
        checker.count(|stats| *stats.reads.entry(kind.kind().to_owned()).or_default() += 1);
        if index < index_min {
            let what = format!("A read ({}) of {}", kind.kind(), group.label());
            let message =
                format!("{what} was answered from record {index}, but a client had seen record {index_min}.");
            checker.violation(Invariant::Linearizable, message);
        }
        let mut history = group.history();
        history.seen = history.seen.max(index);
        history
            .reads
            .entry(index)
            .or_default()
            .entry(query)
            .or_default()
            .answers
            .insert(answered.answer.0.into());
    }
}

/// Returns `None` if the caller stops waiting.
async fn send(
    handle: &Client<Untyped>,
    kind: OpKind,
    proposal: Encoded,
) -> Option<Result<Committed<Encoded>, ProposeError>> {
    match kind {
        OpKind::NoSession => Some(handle.without_session().propose(proposal).await),
        OpKind::Cancel { after_ms } => {
            runtime::timeout(Duration::from_millis(after_ms), handle.propose(proposal)).await.ok()
        }
        // A key would expire when days pass, and its command could then rightly take effect twice.
        OpKind::Retry | OpKind::Keyed => Some(insist(handle, proposal).await),
        _ => Some(handle.propose(proposal).await),
    }
}

pub(super) async fn insist(
    handle: &Client<Untyped>,
    proposal: Encoded,
) -> Result<Committed<Encoded>, ProposeError> {
    let mut attempt = handle.attempt(proposal)?;
    for _ in 1..TRIES {
        match attempt.outcome().await {
            Err(ProposeError::Unknown { cause: Cause::Temporary, .. }) => {}
            known => return known,
        }
    }
    attempt.outcome().await
}

/// The read that stands for a planned one, and the lowest log index that it may see. `seen` is the highest so far.
fn guarantee(planned: ReadKind, seen: u64, has_drift: bool) -> (ReadKind, Read, u64) {
    match planned {
        ReadKind::Linearizable | ReadKind::MonotonicLinearizable => {
            (ReadKind::Linearizable, Read::Linearizable, seen)
        }
        ReadKind::Lease => (ReadKind::Lease, Read::Lease, if has_drift { 0 } else { seen }),
        ReadKind::AtLeast(_) | ReadKind::AfterOtherHandle => {
            (ReadKind::AtLeast(0), Read::AtLeast(seen), seen)
        }
        ReadKind::Stale | ReadKind::Monotonic => (ReadKind::Stale, Read::Stale, 0),
    }
}
