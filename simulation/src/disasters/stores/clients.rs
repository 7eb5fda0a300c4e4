//! The clients of one group: one writes, one reads, and one follows the outputs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{try_join, try_join_all};
use lovebird_core::client::{Client, ClientOptions, Committed, GroupClient, OnceKey};
use lovebird_core::error::{ProposeError, SubscribeError};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::on_disk::OnDisk;

use super::history::History;
use super::ledger::{Action, Command, Ledger, Row};
use crate::cluster::{address, groups};
use crate::disasters::Broken;
use crate::disasters::clients::CLIENTS;
use crate::disasters::world::{NODES, StoryWorld};
use crate::lock;
use crate::plan::Rng;

const RETRY_PAUSE: Duration = Duration::from_millis(300);

/// Time limit for one answer or output.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

type LedgerClient = Client<OnDisk<Ledger>>;

pub(super) struct Clients {
    world: Arc<StoryWorld>,
    pub(super) group: GroupId,
    pub(super) history: Mutex<History>,
    /// The writer hurries until it has sent this many commands. After that it slows down, which keeps a run cheap.
    quick_until: AtomicU64,
    pub(super) should_end: AtomicBool,
    pub(super) have_ended: AtomicBool,
}

impl Clients {
    pub(super) fn start(world: &Arc<StoryWorld>, group: GroupId) -> Arc<Clients> {
        let (history, quick_until, should_end, have_ended) = Default::default();
        let clients =
            Arc::new(Clients { world: world.clone(), group, history, quick_until, should_end, have_ended });
        let this = clients.clone();
        runtime::spawn(async move {
            match try_join(this.write(), try_join(this.read(), this.follow())).await {
                Ok(_) => this.have_ended.store(true, Ordering::Relaxed),
                Err(broken) => this.world.journal.fail(format!("a client of group {group}: {broken}")),
            }
        });
        clients
    }

    pub(super) fn hurry(&self, commands: u64) {
        self.quick_until.store(lock(&self.history).sent + commands, Ordering::Relaxed);
    }

    pub(super) fn highest_index(&self) -> u64 {
        lock(&self.history).index
    }

    /// Returns whether the client should go on.
    async fn pause(&self, rng: &mut Rng, below_ms: u64) -> bool {
        runtime::sleep(Duration::from_millis(rng.below(below_ms))).await;
        !self.should_end.load(Ordering::Relaxed)
    }

    /// The client of a named group follows the directory through its [`GroupClient`].
    async fn connect(&self, id: u64) -> (LedgerClient, Rng, Option<GroupClient<OnDisk<Ledger>>>) {
        let (world, options) = (&self.world, ClientOptions { group: self.group, ..ClientOptions::default() });
        let rng = Rng::new(world.seed, id + 1000 * u64::from(self.group));
        if self.group == 0 {
            return (
                Client::discovering(Arc::new(world.transport(id)), NODES.map(address), options),
                rng,
                None,
            );
        }
        loop {
            match groups::connect(world.transport(id), NODES.map(address).into(), options).await {
                Ok((all, one)) => return (one, rng, Some(all)),
                Err(_) => runtime::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Sends several commands at once, so that they share a transaction.
    async fn write(&self) -> Result<(), Broken> {
        let (client, mut rng, _directory) = self.connect(CLIENTS[0]).await;
        let mut with_key = Vec::new();
        loop {
            let commands: Vec<_> = (0..rng.between(1, 5)).map(|_| self.next_command(&mut rng)).collect();
            if rng.coin_flip() {
                try_join_all(commands.iter().map(|command| self.send_in_session(&client, *command))).await?;
            } else {
                let replies =
                    try_join_all(commands.iter().map(|command| self.send_with_key(&client, *command)))
                        .await?;
                with_key.extend(commands.into_iter().zip(replies));
                let (command, first) = rng.one_of(&with_key[with_key.len().saturating_sub(20)..]);
                let second = self.send_with_key(&client, *command).await?;
                if second != *first {
                    return Err(format!("{command:?} got {first:?}, but its retry got {second:?}").into());
                }
                self.world.journal.count("repeated keys");
            }
            let is_quick = lock(&self.history).sent < self.quick_until.load(Ordering::Relaxed);
            if !self.pause(&mut rng, if is_quick { 150 } else { 1500 }).await {
                return Ok(());
            }
        }
    }

    fn next_command(&self, rng: &mut Rng) -> Command {
        let mut history = lock(&self.history);
        let (kind, action) = match rng.below(6) {
            0 => ("commands that roll back", Action::RollBack),
            1 => ("commands with a timer", Action::SetTimer { after_ms: rng.below(1500) }),
            2 if history.version == 2 => ("commands of version 2", Action::NeedVersion2),
            _ => ("commands that only add a row", Action::Nothing),
        };
        self.world.journal.count(kind);
        history.sent += 1;
        (history.sent, action)
    }

    async fn send_in_session(&self, client: &LedgerClient, command: Command) -> Result<(), Broken> {
        match client.propose(command).await {
            Ok(committed) => lock(&self.history).on_reply(command, committed),
            Err(ProposeError::Unknown { .. }) => lock(&self.history).unknown.push(command),
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn send_with_key(
        &self,
        client: &LedgerClient,
        command: Command,
    ) -> Result<Committed<usize>, Broken> {
        let key = OnceKey::plain(format!("command-{}", command.0));
        loop {
            match client.propose_once(&key, command).await {
                Ok(committed) => {
                    lock(&self.history).on_reply(command, committed.clone());
                    return Ok(committed);
                }
                Err(error) if error.is_retryable() => runtime::sleep(RETRY_PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Also asks single nodes, to meet those that are catching up.
    async fn read(&self) -> Result<(), Broken> {
        let (client, mut rng, _directory) = self.connect(CLIENTS[1]).await;
        let options = ClientOptions { group: self.group, ..ClientOptions::default() };
        let single = NODES
            .map(|id| LedgerClient::over_with(&self.world.transport(CLIENTS[1]), [address(id)], options));
        while self.pause(&mut rng, if self.world.named_groups == 0 { 400 } else { 1000 }).await {
            let seen = self.highest_index();
            let read = *rng.one_of(&[Read::Linearizable, Read::Lease, Read::AtLeast(seen), Read::Stale]);
            let asked = if self.group == 0 { rng.one_of(&single) } else { &client };
            match asked.with_timeout(READ_TIMEOUT).query((), read).await {
                Ok(answered) if answered.index < seen && read != Read::Stale => {
                    return Err(format!("a read ({read:?}) after log index {seen} got {answered:?}").into());
                }
                Ok(answered) => {
                    self.world.journal.count("answers");
                    lock(&self.history).on_answer(answered);
                }
                Err(error) if error.is_retryable() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Begins in the past, where the outputs come from a store, and often reaches the live replica.
    async fn follow(&self) -> Result<(), Broken> {
        let (client, mut rng, _directory) = self.connect(CLIENTS[2]).await;
        while self.pause(&mut rng, 3000).await {
            let first = self.highest_index().saturating_sub(rng.below(16)) + 1;
            let mut outputs = client.outputs::<Row>(first);
            for index in first..first + rng.below(20) {
                let output = match runtime::timeout(READ_TIMEOUT, outputs.next()).await {
                    Err(_) | Ok(Err(SubscribeError::Purged { .. })) => break,
                    Ok(output) => output?,
                };
                if output.index != index {
                    return Err(format!("record {} came in place of record {index}", output.index).into());
                }
                self.world.journal.count("outputs");
                let mut history = lock(&self.history);
                history.events.push((index, output.events));
                if let Some((command, reply)) = output.command.zip(output.reply) {
                    history.on_reply(command, Committed { index, reply });
                }
            }
        }
        Ok(())
    }
}
