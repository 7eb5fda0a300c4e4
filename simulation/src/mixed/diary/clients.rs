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

use super::{Action, Cause, Command, InMemory, NAME, Row, readers};
use crate::check::Invariant;
use crate::mixed::scene::{Broken, INTERVAL, Scene, pause, until};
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

pub(crate) fn start_clients(scene: &Rc<Scene>) -> Clients {
    let mut clients = Clients { should_end: Rc::default(), writers: Vec::new(), readers: Vec::new() };
    for id in scene.plan.clients.iter().map(|client| client.address) {
        let should_end = clients.should_end.clone();
        clients
            .writers
            .push(scene.spawn(Invariant::NoEarlyError, move |scene| Box::pin(write(scene, id, should_end))));
    }
    for id in scene.plan.subscribers.iter().map(|subscriber| subscriber.address) {
        clients.readers.push(
            scene.spawn(Invariant::NoEarlyError, move |scene| Box::pin(readers::keep_reading(scene, id))),
        );
        clients
            .readers
            .push(scene.spawn(Invariant::Subscription, move |scene| Box::pin(readers::follow(scene, id))));
    }
    clients
}

impl Clients {
    /// Waits until each client has been served once more.
    pub(crate) async fn stop(&self, scene: &Scene) -> Result<(), Broken> {
        scene.checker.note("the clients end");
        self.should_end.set(true);
        scene.diaries().leaders_work.store(false, Ordering::Relaxed);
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

async fn write(scene: &Scene, id: u64, should_end: Rc<Cell<bool>>) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 1000 + id);
    let caller = Caller::new(scene, id);
    let has_keys = scene.plan.has(Feature::Keys);
    let mut groups = scene.diaries().groups();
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
    caller.insist(*rng.one_of(&groups)).await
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
    pub(super) scene: &'a Scene,
    id: u64,
    connections: RefCell<BTreeMap<GroupId, Rc<Connection>>>,
}

impl<'a> Caller<'a> {
    pub(crate) fn new(scene: &'a Scene, id: u64) -> Self {
        Caller { scene, id, connections: RefCell::default() }
    }

    /// A caller that knows only these nodes of one group.
    pub(crate) fn through(scene: &'a Scene, id: u64, group: GroupId, nodes: &[u64]) -> Self {
        let client = readers::client_of(scene, id, group, nodes);
        let connection = Connection { client, _groups: None, forks: scene.diaries().lives().forks() };
        Caller { scene, id, connections: RefCell::new([(group, Rc::new(connection))].into()) }
    }

    pub(crate) fn command(&self, action: Action) -> Command {
        let number = self.scene.diaries().lives().next_number();
        Command { cause: Cause::Client(number), action, text: String::new() }
    }

    /// Sends new commands until one is acknowledged.
    pub(crate) async fn insist(&self, group: GroupId) -> Result<(), Broken> {
        while self.send(group, &self.command(Action::Nothing), None).await?.is_err() {
            runtime::sleep(INTERVAL).await;
        }
        Ok(())
    }

    /// Repeats a command with its key until it has a final result.
    pub(crate) async fn send_with_key(&self, group: GroupId, command: &Command) -> Result<(), Broken> {
        let key = OnceKey::plain(format!("{:?}", command.cause));
        loop {
            match self.send(group, command, Some(&key)).await? {
                Err(error) if error.is_retryable() && command.action != Action::NeedVersion2 => {
                    runtime::sleep(INTERVAL).await
                }
                _ => return Ok(()),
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
        let (diaries, checker) = (self.scene.diaries(), &self.scene.checker);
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
            _ if self.scene.plan.has_builds() && error.to_string().contains("no hold may be set") => true,
            // Sessions expire by log time.
            ProposeError::Expired { .. } => self.scene.cluster.world().clocks.last_wrong().is_some(),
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
            let forks = self.scene.diaries().lives().forks();
            let (transport, addresses) = (self.scene.transport(self.id), self.scene.addresses());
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
