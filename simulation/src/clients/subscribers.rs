//! Simulated subscribers. Each subscriber receives the records of the log in order. After a crash of a node or of the subscriber, the
//! subscriber continues after the last record that it received. Beside each subscriber run a [`Historian`] and a [`Waiter`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::future::join4;
use lovebird_core::client::subscription::{Event, Subscription};
use lovebird_core::client::{Client, ClientOptions};
use lovebird_core::error::SubscribeError;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_transport::MemoryNetwork;
use madsim::runtime::Handle;
use madsim::task::JoinHandle;

use super::Handles;
use super::historian::Historian;
use super::waiter::Waiter;
use crate::check::{Checker, Invariant, SubscriberRecord};
use crate::cluster::address;
use crate::plan::{Plan, Rng, Subscriber as SubscriberPlan};
use crate::service::{Subject, encode, nanos};

/// Timeout for one record. After a timeout, the subscriber asks for the same record again.
const RECORD_TIMEOUT: Duration = Duration::from_millis(700);

/// Pause of a subscriber after it was told that its next record is purged. After this pause, it subscribes again.
const PAUSE: Duration = Duration::from_millis(50);

/// The windows of so many streams are twice that of a connection.
const UNREAD_STREAMS: usize = 16;

/// The running subscribers.
pub(crate) struct Subscribers {
    catch_up: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

struct Subscriber<S: Subject> {
    id: u64,
    client: Client<S::Service>,
    checker: Checker,
    catch_up: Arc<AtomicBool>,
    rng: Rng,
    /// The log index of the last record that the subscriber has received.
    last_index: u64,
    /// Whether the subscriber has lost all its data. If so, it accepts a state at any log index.
    is_new: bool,
    /// Whether the subscriber was told that its next record is purged.
    is_behind: bool,
}

impl Subscribers {
    /// Starts the subscribers of a plan.
    pub(crate) fn start<S: Subject>(plan: &Plan, network: &MemoryNetwork, checker: &Checker) -> Subscribers {
        let catch_up = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for SubscriberPlan { address: id, group, only_node, seed } in plan.subscribers.iter().cloned() {
            let nodes: Vec<u64> =
                only_node.map_or_else(|| plan.all_nodes().into_iter().collect(), |node| vec![node]);
            let may_lose_all = plan.flips_bits() && (plan.beyond || nodes.len() == 1);
            let unread = if plan.has_small_windows() { UNREAD_STREAMS } else { 0 };
            let transport = network.transport(&address(id));
            let (checker, catch_up) = (checker.of_group(group), catch_up.clone());
            checker.on_subscribe(id);
            let node = Handle::current().create_node().name(address(id)).build();
            tasks.push(node.spawn(async move {
                let handles =
                    Handles { transport, nodes, options: ClientOptions::default().with_group(group) };
                let Some((_groups, client)) = handles.connect(0, &checker, &AtomicBool::new(false)).await
                else {
                    return;
                };
                let (last_index, is_new, is_behind) = (0, false, false);
                let rng = Rng::new(seed, 0);
                let historian = Historian::<S> {
                    id,
                    client: client.clone(),
                    checker: checker.clone(),
                    stop: catch_up.clone(),
                    rng: Rng::new(seed, 1),
                    may_lose_all,
                };
                let waiter = Waiter::<S> {
                    id,
                    client: client.clone(),
                    checker: checker.clone(),
                    stop: catch_up.clone(),
                    rng: Rng::new(seed, 2),
                };
                let neglecting = leave_unread(client.clone(), unread);
                let subscriber =
                    Subscriber::<S> { id, client, checker, catch_up, rng, last_index, is_new, is_behind };
                join4(subscriber.run(), historian.run(), waiter.run(), neglecting).await;
            }));
        }
        Subscribers { catch_up, tasks }
    }

    /// Makes all subscribers continue without pauses and crashes, so that they reach the end of the log.
    pub(crate) fn catch_up(&self) {
        self.catch_up.store(true, Ordering::Relaxed);
    }

    /// Ends all subscribers.
    pub(crate) fn end(self) {
        for task in self.tasks {
            task.abort();
        }
    }
}

/// Opens streams on a subscriber's connections, and never reads them again. They must hold up nothing else.
async fn leave_unread<S: Service>(client: Client<S>, count: usize) {
    let mut subscriptions = Vec::new();
    for _ in 0..count {
        let mut subscription = client.subscribe(1).or_state();
        drop(subscription.next().await);
        subscriptions.push(subscription);
    }
    std::future::pending().await
}

impl<S: Subject> Subscriber<S> {
    async fn run(mut self) {
        loop {
            let subscription = self.subscribe();
            self.follow(subscription).await;
            if !self.is_catching_up() && self.rng.once_in(4) {
                runtime::sleep(Duration::from_millis(self.rng.between(200, 4000))).await;
            }
        }
    }

    fn is_catching_up(&self) -> bool {
        self.catch_up.load(Ordering::Relaxed)
    }

    /// Subscribes again. The new subscription starts after the last record that was received.
    fn subscribe(&mut self) -> Subscription<S::Service> {
        let subscription = self.client.subscribe(self.last_index + 1);
        // Some subscribers do not ask for the state at first. If they are told that their next record is purged, they subscribe again and
        // ask for the state.
        self.is_new = false;
        let takes_state = self.rng.coin_flip() || std::mem::take(&mut self.is_behind);
        match self.rng.below(8) {
            // Some subscribers lose all their data, and begin again with the state of any replica.
            0 if !self.is_catching_up() => {
                (self.last_index, self.is_new) = (0, true);
                self.client.subscribe_with_state()
            }
            _ if takes_state => subscription.or_state(),
            _ => subscription,
        }
    }

    fn receive(&mut self, index: u64, term: u64, time: SystemTime, command: Bytes) {
        let received = SubscriberRecord { index, term, time: nanos(time), command };
        self.checker.on_subscriber_record(self.id, self.last_index, &received);
        self.last_index = index;
    }

    /// Follows the log until the subscriber crashes.
    async fn follow(&mut self, mut subscription: Subscription<S::Service>) {
        let mut left = 1 + self.rng.below(300);
        while left > 0 || self.is_catching_up() {
            left = left.saturating_sub(1);
            let Ok(event) = runtime::timeout(RECORD_TIMEOUT, subscription.next()).await else { continue };
            match event {
                Ok(Event::Record(logged)) => self.receive(
                    logged.index,
                    logged.term,
                    logged.time,
                    encode::<S::Service>(&logged.command),
                ),
                Ok(Event::Wake { index, term, time }) => self.receive(index, term, time, Bytes::new()),
                Ok(Event::State { index, version, snapshot }) => {
                    self.checker.check_snapshot_version(
                        &format!("subscriber {}", self.id),
                        snapshot.version,
                        version,
                    );
                    let index_min = if self.is_new { 0 } else { self.last_index + 1 };
                    self.checker.on_subscriber_state(
                        self.id,
                        index_min,
                        index,
                        snapshot.index,
                        snapshot.digest,
                    );
                    (self.last_index, self.is_new) = (index, false);
                }
                Err(SubscribeError::Purged { first, .. }) => {
                    self.checker.on_subscriber_purged(self.id, self.last_index, first);
                    self.is_behind = true;
                    runtime::sleep(PAUSE).await;
                    return;
                }
                Err(error) => {
                    let message = format!("subscriber {}: {error}", self.id);
                    self.checker.violation(Invariant::Subscription, message);
                    return;
                }
            }
            // Sometimes the subscriber is slow. Then the node has two choices: it waits for the subscriber, or it purges records that the
            // subscriber has not read yet.
            if !self.is_catching_up() && self.rng.once_in(100) {
                runtime::sleep(Duration::from_millis(self.rng.between(10, 2500))).await;
            }
        }
    }
}
