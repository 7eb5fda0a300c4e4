//! The clients of one cluster. Each goes from group to group, so its commands are ordered across the groups.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_core::client::{Client, ClientOptions, GroupClient, OnceKey};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::diary::{Action, Cause, Command, InMemory};
use super::setup::{Setup, true_time};
use crate::cluster::{OPERATOR, address};
use crate::disasters::Broken;
use crate::disasters::clients::{CLIENTS, RETRY_PAUSE, connect};
use crate::disasters::supervision::pause;
use crate::disasters::world::{NODES, StoryWorld};
use crate::lock;
use crate::plan::Rng;

/// In a burst, each client sends fewer commands than this.
const BURST_COMMANDS: u64 = 16;
const BURST_PAUSE_MS: u64 = 1500;
const TIMER_DELAY_MS: u64 = 5000;

type Handles = BTreeMap<GroupId, (Client<InMemory>, Option<GroupClient<InMemory>>)>;

pub(super) struct Clients<'a> {
    world: &'a StoryWorld,
    setup: &'a Setup,
    /// The commands that were sent to any cluster. The number of a command is its position.
    sent: RefCell<Vec<(GroupId, Action)>>,
}

impl<'a> Clients<'a> {
    pub(super) fn new(world: &'a StoryWorld, setup: &'a Setup) -> Self {
        Clients { world, setup, sent: RefCell::default() }
    }

    /// Connects to the present cluster, and writes until a reply is wrong.
    pub(super) async fn write(&self, mut rng: Rng) -> Result<(), Broken> {
        let mut groups: Vec<_> = self.world.lists().collect();
        // The last group often gets no commands, so it can fall asleep.
        if groups.len() > 1 && rng.coin_flip() {
            groups.pop();
        }
        try_join_all(CLIENTS.map(|id| self.write_bursts(id, &groups, Rng::new(rng.any(), id))))
            .await
            .map(drop)
    }

    async fn write_bursts(&self, id: u64, groups: &[GroupId], mut rng: Rng) -> Result<(), Broken> {
        let mut handles = Handles::new();
        for group in self.world.lists() {
            handles.insert(group, connect(self.world, id, group).await);
        }
        loop {
            for _ in 0..rng.between(1, BURST_COMMANDS) {
                self.send(&handles, self.draw_command(groups, &mut rng)).await?;
            }
            // The old command may have gone to a former cluster, before or after the restore point.
            let old = rng.below(self.sent.borrow().len() as u64);
            self.send(&handles, old).await?;
            pause(&mut rng, BURST_PAUSE_MS).await;
        }
    }

    /// Returns the number of a new command.
    fn draw_command(&self, groups: &[GroupId], rng: &mut Rng) -> u64 {
        let group = *rng.one_of(groups);
        let action = match rng.below(6) {
            0 => Action::SetTimer(Duration::from_millis(rng.between(1, TIMER_DELAY_MS))),
            1 | 2 if self.setup.shape.has_link && group != 0 => Action::Forward,
            _ => Action::Nothing,
        };
        let mut sent = self.sent.borrow_mut();
        sent.push((group, action));
        sent.len() as u64 - 1
    }

    /// Repeats a command with its key until it has a reply.
    async fn send(&self, handles: &Handles, number: u64) -> Result<(), Broken> {
        let (group, action) = self.sent.borrow()[number as usize];
        let key = OnceKey::plain(format!("command-{number}"));
        lock(&self.setup.oracle).on_send(number, true_time());
        let reply = loop {
            match handles[&group].0.propose_once(&key, Command::OfClient { number, action }).await {
                Ok(committed) => break committed.reply,
                Err(error) if error.is_retryable() => runtime::sleep(RETRY_PAUSE).await,
                Err(error) => return Err(format!("command {number} gets a final error: {error}").into()),
            }
        };
        self.world.journal.count("acknowledged commands");
        match lock(&self.setup.oracle).row_of(Cause::Client(number)) {
            Some(row) if row == reply => Ok(()),
            row => Err(format!("command {number} gets the reply {reply:?}, but its row is {row:?}").into()),
        }
    }

    /// Fails until all timers and events have had their effects, and each replica has exactly the oracle's rows.
    pub(super) async fn check_replicas(&self) -> Result<(), Broken> {
        if let Some(effect) = lock(&self.setup.oracle).missing_effect() {
            return Err(format!("the row of {effect:?} is missing").into());
        }
        for group in self.world.lists() {
            let mut replicas = 0;
            for id in NODES {
                if self.world.node(id)?.endpoint().status(group).await.is_err() {
                    continue;
                }
                let options = ClientOptions { group, ..ClientOptions::default() };
                let client =
                    Client::<InMemory>::over_with(&self.world.transport(OPERATOR), [address(id)], options);
                let rows = client.query((), Read::Stale).await?.answer;
                let expected = lock(&self.setup.oracle).rows(group);
                if let Some(at) = (0..=rows.len()).find(|at| rows.get(*at) != expected.get(*at)) {
                    let difference = format!("{:?} in place of {:?}", rows.get(at), expected.get(at));
                    return Err(format!("group {group} has {difference} on node {id}").into());
                }
                replicas += 1;
            }
            if replicas == 0 {
                return Err(format!("no node has group {group}").into());
            }
        }
        Ok(())
    }
}
