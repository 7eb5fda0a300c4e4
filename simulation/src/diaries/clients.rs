//! The clients that write. Each goes from group to group, so its commands are ordered across the groups. They keep
//! running through rescues and restores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird::{Cause as ErrorCause, ProposeError};
use lovebird_core::client::{Client, ClientOptions, Committed, GroupClient, OnceKey};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use madsim::task::JoinHandle;

use super::{Action, Cause, Command, Diaries, InMemory, NAME, Row, readers};
use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::mixed::cast::{Sent, Visitor};
use crate::mixed::scene::{Broken, INTERVAL, Scene, pause, until};
use crate::mixed::tools::shuffled_addresses;
use crate::plan::{FIRST_NAMED_GROUP, Feature, Rng};
use crate::trace::Stage;
use crate::world::true_time;

const TIMER_DELAY_MS: u64 = 3000;

/// The running clients.
pub(crate) struct Clients {
    should_end: Rc<Cell<bool>>,
    writers: Vec<JoinHandle<()>>,
    readers: Vec<JoinHandle<()>>,
}

pub(crate) fn start_clients(scene: &Rc<Scene>, diaries: &Arc<Diaries>) -> Clients {
    let mut clients = Clients { should_end: Rc::default(), writers: Vec::new(), readers: Vec::new() };
    for id in scene.plan.clients.iter().map(|client| client.address) {
        let (diaries, should_end) = (diaries.clone(), clients.should_end.clone());
        clients.writers.push(scene.spawn(Invariant::NoEarlyError, move |scene| {
            Box::pin(async move { write(scene, &diaries, id, &should_end).await })
        }));
    }
    for id in scene.plan.subscribers.iter().map(|subscriber| subscriber.address) {
        let (of_reader, of_follower) = (diaries.clone(), diaries.clone());
        clients.readers.push(scene.spawn(Invariant::NoEarlyError, move |scene| {
            Box::pin(async move { readers::keep_reading(scene, &of_reader, id).await })
        }));
        clients.readers.push(scene.spawn(Invariant::Subscription, move |scene| {
            Box::pin(async move { readers::follow(scene, &of_follower, id).await })
        }));
    }
    clients
}

impl Clients {
    /// Waits until each client has been served once more.
    pub(crate) async fn stop(&self, scene: &Scene, diaries: &Diaries) -> Result<(), Broken> {
        scene.checker.note("the clients end");
        self.should_end.set(true);
        diaries.leaders_work.store(false, Ordering::Relaxed);
        self.readers.iter().for_each(JoinHandle::abort);
        until(async || match self.writers.iter().position(|writer| !writer.is_finished()) {
            Some(position) => {
                Err(format!("client {} is not served", scene.plan.clients[position].address).into())
            }
            None => Ok(()),
        })
        .await
    }
}

async fn write(scene: &Scene, diaries: &Diaries, id: u64, should_end: &Cell<bool>) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 1000 + id);
    let caller = Caller::new(diaries, &scene.cluster, id);
    let has_keys = scene.plan.has(Feature::Keys);
    let mut groups = diaries.groups();
    // The last group often gets no commands, so it can fall asleep.
    if groups.len() > 1 && scene.plan.seed.is_multiple_of(3) {
        groups.pop();
    }
    let mut keyed = Vec::new();
    while !should_end.get() {
        for _ in 0..rng.between(1, 4) {
            // Commands that are sent at once share an entry and a transaction.
            let group = *rng.one_of(&groups);
            let count = *rng.one_of(&[1, 1, 1, 2, 4]);
            let commands: Vec<Command> =
                (0..count).map(|_| caller.command(draw_action(scene, group, rng))).collect();
            if has_keys && rng.coin_flip() {
                try_join_all(commands.iter().map(|command| caller.send_with_key(group, command))).await?;
                // The old command may have gone to a former cluster, before or after the fork.
                keyed.extend(commands.into_iter().map(|command| (group, command)));
                let (group, old) = rng.one_of(&keyed);
                caller.send_with_key(*group, old).await?;
                scene.checker.tally("repeated keys");
            } else {
                try_join_all(commands.iter().map(|command| caller.send(group, command, None))).await?;
            }
        }
        // Long pauses keep a slow recovery cheap.
        for _ in (0..if scene.is_healed.get() { 12 } else { 4 }).take_while(|_| !should_end.get()) {
            pause(rng, 600).await;
        }
    }
    <dyn Visitor>::insist(&caller, *rng.one_of(&groups)).await
}

fn draw_action(scene: &Scene, group: GroupId, rng: &mut Rng) -> Action {
    match rng.below(8) {
        0 if scene.plan.has(Feature::Timers) => {
            Action::SetTimer(Duration::from_millis(rng.between(1, TIMER_DELAY_MS)))
        }
        1 | 2 if group != 0 && scene.plan.has(Feature::Link) => Action::Forward,
        3 => Action::Undo,
        // A primary of the older build would never make such a command.
        4 if !scene.plan.has(Feature::Primary) => Action::NeedVersion2,
        _ => Action::Nothing,
    }
}

struct Connection {
    client: Client<InMemory>,
    /// The client of a shard follows the directory as long as this exists.
    _groups: Option<GroupClient<InMemory>>,
    /// The number of forks before the connection was made.
    forks: u64,
}

/// Sends commands, and checks their results.
pub(crate) struct Caller<'a> {
    pub(super) diaries: &'a Diaries,
    cluster: &'a Cluster,
    id: u64,
    connections: RefCell<BTreeMap<GroupId, Rc<Connection>>>,
}

impl<'a> Caller<'a> {
    pub(crate) fn new(diaries: &'a Diaries, cluster: &'a Cluster, id: u64) -> Self {
        Caller { diaries, cluster, id, connections: RefCell::default() }
    }

    /// A caller that knows only these nodes of one group.
    pub(crate) fn through(
        diaries: &'a Diaries,
        cluster: &'a Cluster,
        id: u64,
        group: GroupId,
        nodes: &[u64],
    ) -> Self {
        let client = readers::client_of(cluster, id, group, nodes);
        let connection = Connection { client, _groups: None, forks: diaries.lives().forks() };
        Caller { diaries, cluster, id, connections: RefCell::new([(group, Rc::new(connection))].into()) }
    }

    pub(crate) fn command(&self, action: Action) -> Command {
        let number = self.diaries.lives().next_number();
        Command { cause: Cause::Client(number), action, text: String::new() }
    }

    /// Repeats a command with its key until it has a final result.
    pub(crate) async fn send_with_key(&self, group: GroupId, command: &Command) -> Result<Sent, Broken> {
        let key = OnceKey::plain(format!("{:?}", command.cause));
        loop {
            match self.send(group, command, Some(&key)).await? {
                Err(error) if error.is_retryable() && command.action != Action::NeedVersion2 => {
                    runtime::sleep(INTERVAL).await
                }
                result => return Ok(result.map_or_else(Sent::from, |_| Sent::Acknowledged)),
            }
        }
    }

    /// Makes one attempt. The outer error is one that the caller must not get.
    pub(crate) async fn send(
        &self,
        group: GroupId,
        command: &Command,
        key: Option<&OnceKey>,
    ) -> Result<Result<Row, ProposeError>, Broken> {
        let (diaries, checker) = (self.diaries, &self.diaries.checker);
        let connection = self.connect(group).await;
        let cause = command.cause;
        let ticket = diaries.lives().on_send(group, cause, true_time());
        let operation =
            checker.begin_operation(self.id, "propose", || format!("group {group}: {cause:?}, {key:?}"));
        let result = match key {
            Some(key) => connection.client.propose_once(key, command.clone()).await,
            None => connection.client.propose(command.clone()).await,
        };
        checker.on_outcome(group, self.id, result.as_ref().err());
        let error = match result {
            Ok(Committed { index, reply }) => {
                let committed = Committed { index, reply: reply.row };
                checker.end_operation(self.id, operation, Stage::Succeeded(committed.index), String::new);
                checker.count(|stats| stats.acknowledged += 1);
                diaries.judge(Invariant::AcknowledgedIsKept, group, |lives| {
                    lives.on_reply(ticket, cause, &committed)
                });
                return Ok(Ok(committed.reply));
            }
            Err(error) => error,
        };
        let is_refused = matches!(error, ProposeError::NotCommitted { .. });
        checker.end_operation(
            self.id,
            operation,
            if is_refused { Stage::Failed } else { Stage::Unknown },
            || error.to_string(),
        );
        checker.count(|stats| *if is_refused { &mut stats.not_committed } else { &mut stats.unknown } += 1);
        // With a key, an earlier attempt may still be committed.
        if is_refused && key.is_none() {
            diaries.judge(Invariant::RefusedIsGone, group, |lives| lives.on_refusal(ticket, cause));
        }
        if !self.is_expected(command, &error) {
            if diaries.lives().forks() == connection.forks {
                return Err(format!(
                    "client {} gets a final error for {cause:?} in group {group}: {error}",
                    self.id
                )
                .into());
            }
            checker.record("reconnected clients", format_args!("client {}: {error}", self.id));
            self.connections.borrow_mut().remove(&group);
        }
        Ok(Err(error))
    }

    fn is_expected(&self, command: &Command, error: &ProposeError) -> bool {
        match error {
            ProposeError::NotCommitted { cause: ErrorCause::Skipped, .. } => {
                matches!(command.cause, Cause::Poison(_))
            }
            ProposeError::Unknown { cause: ErrorCause::Temporary, .. } => true,
            _ if self.diaries.plan.has_builds() && error.to_string().contains("no hold may be set") => true,
            // Sessions expire by log time.
            ProposeError::Expired { .. } => self.cluster.world().clocks.last_wrong().is_some(),
            _ => {
                error.is_retryable()
                    || (command.action == Action::NeedVersion2 && error.to_string().contains("version"))
            }
        }
    }

    pub(super) async fn client(&self, group: GroupId) -> Client<InMemory> {
        self.connect(group).await.client.clone()
    }

    async fn connect(&self, group: GroupId) -> Rc<Connection> {
        let options = ClientOptions { group, ..ClientOptions::default() };
        loop {
            if let Some(known) = self.connections.borrow().get(&group) {
                return known.clone();
            }
            let forks = self.diaries.lives().forks();
            let (transport, addresses) =
                (self.cluster.world().transport(self.id), shuffled_addresses(self.cluster));
            let connection = if group == 0 {
                Connection {
                    client: Client::discovering(Arc::new(transport), addresses, options),
                    _groups: None,
                    forks,
                }
            } else if let Ok(all) = GroupClient::connect(Arc::new(transport), addresses, NAME, options).await
            {
                Connection { client: all.group(group - FIRST_NAMED_GROUP), _groups: Some(all), forks }
            } else {
                runtime::sleep(INTERVAL).await;
                continue;
            };
            self.connections.borrow_mut().entry(group).or_insert(Rc::new(connection));
        }
    }
}
