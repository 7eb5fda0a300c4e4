//! The clients of a plan. They draw the workload's commands and queries, and record what they are told.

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

use super::lives::Lives;
use super::programs::newest_version;
use super::recording::{Fate, Recording, Sent};
use super::untyped::{Encoded, Untyped};
use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::lock;
use crate::plan::{Op, OpKind, Plan, ReadKind};
use crate::trace::Stage;

/// A caller that insists waits this often for the outcome of its command.
const TRIES: u32 = 5;

/// A caller that wants a certain group draws so many commands to find one for it.
const DRAWS_MAX: u32 = 64;

/// What all clients share.
pub(super) struct Clients {
    lives: Arc<Lives>,
    cluster: Arc<Cluster>,
    /// The families whose old clients take part, with the newest version of the previous release.
    old_senders: Vec<(Family, u32)>,
    has_drift: bool,
    is_stopped: AtomicBool,
}

/// One client. It connects again after each fork.
pub(super) struct Caller {
    all: Arc<Clients>,
    address: u64,
    nodes: Vec<u64>,
    timeout: Duration,
    connection: Mutex<Option<Arc<Connection>>>,
}

struct Connection {
    recording: Arc<Recording>,
    /// The id of each group of the recording, and a handle for it.
    handles: Vec<(GroupId, Client<Untyped>)>,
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
    pub(super) fn new(plan: &Plan, lives: Arc<Lives>, cluster: Arc<Cluster>) -> Arc<Clients> {
        let first = lives.first();
        let previous = first.definition.previous.families.iter();
        let old_senders = previous.filter(|family| plan.has_builds() && family.commands.is_some());
        Arc::new(Clients {
            old_senders: old_senders.map(|family| (family.clone(), newest_version(family))).collect(),
            lives,
            cluster,
            has_drift: plan.has_drift(),
            is_stopped: AtomicBool::new(false),
        })
    }

    /// A client with this address, which knows these nodes.
    pub(super) fn connect(self: &Arc<Self>, address: u64, mut nodes: Vec<u64>, timeout: Duration) -> Caller {
        let first = address as usize % nodes.len();
        nodes.rotate_left(first);
        let caller = Caller { all: self.clone(), address, nodes, timeout, connection: Mutex::default() };
        caller.connection();
        caller
    }

    /// Each caller ends after its current operation.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn draw<T>(
        &self,
        recording: &Recording,
        family: &Family,
        draw: impl FnOnce(Knowledge<'_>) -> Result<Option<T>, Finding>,
    ) -> Option<T> {
        let exchanges = lock(&recording.exchanges);
        let earlier = exchanges.get(&family.name).map_or(&[][..], Vec::as_slice);
        let knowledge =
            Knowledge { time_ns: self.lives.log_time_ns(), version: version_of(recording, family), earlier };
        draw(knowledge).inspect_err(|finding| recording.report(finding)).ok()?
    }

    /// Until the versions switch, half of the commands come from old clients.
    fn draw_command(&self, recording: &Recording, rng: &mut Rng) -> Option<Drawn> {
        let id = rng.any();
        let prefers_old = rng.coin_flip();
        let family = choose_family(recording, rng, |family| family.commands.is_some())?;
        // An old client would not know the shards of a reshaped cluster.
        let old =
            self.old_senders.iter().find(|(old, _)| (&old.name, old.count) == (&family.name, family.count));
        let old = old.filter(|(_, newest)| prefers_old && version_of(recording, family) <= *newest);
        let sender = old.map_or(family, |(old, _)| old);
        let proposal = self.draw(recording, family, |knowledge| sender.draw_command(knowledge, rng))?;
        let position = recording.position(&family.name, proposal.group);
        Some(Drawn { id, position, bytes: proposal.bytes.into(), is_previous: old.is_some() })
    }
}

fn choose_family<'a>(
    recording: &'a Recording,
    rng: &mut Rng,
    fits: fn(&Family) -> bool,
) -> Option<&'a Family> {
    let families: Vec<&Family> = recording.definition.current.families.iter().filter(|it| fits(it)).collect();
    (!families.is_empty()).then(|| *rng.one_of(&families))
}

/// The lowest version that is in force in the groups of a family.
fn version_of(recording: &Recording, family: &Family) -> u32 {
    let groups = recording.groups.iter().filter(|group| group.family.name == family.name);
    groups.map(|group| group.history().version).min().unwrap_or(1)
}

impl Caller {
    /// `None` while a new cluster has not begun.
    fn connection(&self) -> Option<Arc<Connection>> {
        let mut connection = lock(&self.connection);
        if connection.as_ref().is_none_or(|known| known.recording.has_ended()) {
            let recording = self.all.lives.present();
            let handle = |group: &GroupId| {
                let client = self.all.cluster.client(self.address, *group, self.nodes.clone());
                (*group, client.retyped().with_timeout(self.timeout))
            };
            let handles = recording.ids.get()?.iter().map(handle).collect();
            *connection = Some(Arc::new(Connection { recording, handles }));
        }
        connection.clone()
    }

    /// Executes the operations one after the other.
    pub(super) async fn run(self: Arc<Self>, from: Duration, ops: Vec<Op>) {
        runtime::sleep(from).await;
        for Op { pause_ms, seed, kind } in ops {
            runtime::sleep(Duration::from_millis(pause_ms)).await;
            let has_enough = lock(&self.all.lives.present().growth).is_enough();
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
    pub(super) async fn propose(&self, kind: OpKind, rng: Rng) -> Option<ProposeError> {
        self.propose_to(None, kind, rng).await
    }

    /// Like [`Caller::propose`]. With `wanted`, it sends a command only if it can draw one for that group.
    pub(super) async fn propose_to(
        &self,
        wanted: Option<GroupId>,
        kind: OpKind,
        mut rng: Rng,
    ) -> Option<ProposeError> {
        let connection = self.connection()?;
        let Connection { recording, handles } = &*connection;
        let mut drawn =
            (0..wanted.map_or(1, |_| DRAWS_MAX)).filter_map(|_| self.all.draw_command(recording, &mut rng));
        let Drawn { id, position, bytes, is_previous } =
            drawn.find(|drawn| wanted.is_none_or(|wanted| handles[drawn.position].0 == wanted))?;
        let (group_id, handle) = &handles[position];
        let Recording { checker, groups, exchanges, .. } = &**recording;
        let group = &groups[position];
        let types = group.family.types;
        let shown = format!("{}: {}", group.label(), Types::show(types.proposal, &bytes));
        let operation = checker.begin_operation(self.address, "propose", || shown);
        let number = group.history().sent.len();
        let seen_before = group.history().seen;
        let session = (kind != OpKind::NoSession).then_some(self.address);
        group.history().sent.push(Sent {
            id,
            proposal: bytes.clone(),
            session,
            seen_before,
            is_previous,
            fate: Fate::Unknown,
        });

        let end = |stage, detail: String| checker.end_operation(self.address, operation, stage, || detail);
        let outcome = send(handle, kind, Encoded(bytes.to_vec())).await;
        if let Some(result) = &outcome {
            checker.on_outcome(*group_id, self.address, result.as_ref().err());
        }
        match outcome {
            Some(result) if recording.has_ended() => {
                end(Stage::Unknown, "the history has forked meanwhile".to_owned());
                checker.count(|stats| stats.unknown += 1);
                result.err()
            }
            Some(Ok(Committed { index, reply, .. })) => {
                let reply = Bytes::from(reply.0);
                end(Stage::Succeeded(index), Types::show(types.reply, &reply));
                checker.count(|stats| stats.acknowledged += 1);
                let exchange = Exchange { id, proposal: bytes.to_vec(), reply: reply.clone() };
                lock(exchanges).entry(group.family.name.clone()).or_default().push(exchange);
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
    pub(super) async fn read(&self, kind: ReadKind, rng: Rng) {
        drop(self.read_from(None, kind, rng).await);
    }

    /// Like [`Caller::read`]. With `wanted`, it asks that group, if the workload has queries for it.
    pub(super) async fn read_from(
        &self,
        wanted: Option<GroupId>,
        kind: ReadKind,
        mut rng: Rng,
    ) -> Result<(), String> {
        let connection = self.connection().ok_or("the cluster has not begun")?;
        let Connection { recording, handles } = &*connection;
        let position = match wanted {
            Some(wanted) => handles.iter().position(|(id, _)| *id == wanted),
            None => choose_family(recording, &mut rng, |family| family.queries.is_some())
                .map(|family| recording.position(&family.name, rng.below(family.count.into()) as u32)),
        };
        let Some(position) = position else { return Ok(()) };
        let Recording { checker, groups, .. } = &**recording;
        let family = &groups[position].family;
        let Some(query) =
            self.all.draw(recording, family, |knowledge| family.draw_query(knowledge, &mut rng))
        else {
            return Ok(());
        };
        let query = Bytes::from(query);
        let group = &groups[position];
        let (kind, read, index_min) = guarantee(kind, group.history().seen, self.all.has_drift);
        let shown = format!("{}: {}", group.label(), Types::show(family.types.query, &query));
        let operation = checker.begin_operation(self.address, kind.kind(), || shown);
        group.history().queries.insert(query.clone());

        let answered = match handles[position].1.query(Encoded(query.to_vec()), read).await {
            Ok(answered) => answered,
            // If the service is at fault, the verdict finds that.
            Err(error) => {
                checker.count(|stats| stats.reads_failed += 1);
                checker.end_operation(self.address, operation, Stage::Failed, || error.to_string());
                return Err(error.to_string());
            }
        };
        let index = answered.index;
        let shown = Types::show(family.types.answer, &answered.answer.0);
        checker.end_operation(self.address, operation, Stage::Succeeded(index), || shown);
        checker.count(|stats| *stats.reads.entry(kind.kind().to_owned()).or_default() += 1);
        if recording.has_ended() {
            return Ok(());
        }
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
        Ok(())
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
