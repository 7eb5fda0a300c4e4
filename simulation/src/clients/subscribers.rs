//! Simulated subscribers. Each subscriber receives the records of the log in order. After a crash of a node or of the subscriber, the
//! subscriber continues after the last record that it received.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::client::subscription::{Event, Subscription};
use lovebird_core::error::SubscribeError;
use lovebird_core::ports::runtime;
use lovebird_transport::MemoryNetwork;
use madsim::runtime::Handle;
use madsim::task::JoinHandle;

use crate::check::{Checker, Given, Invariant};
use crate::cluster::address;
use crate::plan::{Chance, Plan, Subscriber as Planned};
use crate::service::{Subject, encode, nanos};

/// Timeout for one record. After a timeout, the subscriber asks for the same record again.
const GLANCE: Duration = Duration::from_millis(700);

/// Pause of a subscriber after it was told that its next record is purged. After this pause, it subscribes again.
const PAUSE: Duration = Duration::from_millis(50);

/// The running subscribers.
pub(crate) struct Subscribers {
    hurry: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<()>>,
}

struct Subscriber<S: Subject> {
    id: u64,
    client: Client<S::Service>,
    checker: Checker,
    hurry: Arc<AtomicBool>,
    chance: Chance,
    /// The log index of the last record that the subscriber has received.
    has: u64,
    /// Whether the subscriber has lost all its data. If so, it accepts a state at any log index.
    is_new: bool,
    /// Whether the subscriber was told that its next record is purged.
    is_behind: bool,
}

impl Subscribers {
    /// Starts the subscribers of a plan.
    pub(crate) fn start<S: Subject>(plan: &Plan, network: &MemoryNetwork, checker: &Checker) -> Subscribers {
        let hurry = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for Planned { address: id, bound, chance } in plan.subscribers.iter().cloned() {
            let reached = bound.map_or_else(|| plan.everyone().into_iter().collect(), |node| vec![node]);
            let transport = network.transport(&address(id));
            let (checker, hurry) = (checker.clone(), hurry.clone());
            checker.subscribes(id);
            let node = Handle::current().create_node().name(address(id)).build();
            tasks.push(node.spawn(async move {
                let client = Client::over(&transport, reached.into_iter().map(address));
                let (has, is_new, is_behind) = (0, false, false);
                let chance = Chance::new(chance, 0);
                Subscriber::<S> { id, client, checker, hurry, chance, has, is_new, is_behind }.run().await;
            }));
        }
        Subscribers { hurry, tasks }
    }

    /// Makes all subscribers continue without pauses and crashes, so that they reach the end of the log.
    pub(crate) fn hurry(&self) {
        self.hurry.store(true, Ordering::Relaxed);
    }

    /// Ends all subscribers.
    pub(crate) fn end(self) {
        for task in self.tasks {
            task.abort();
        }
    }
}

impl<S: Subject> Subscriber<S> {
    async fn run(mut self) {
        loop {
            let subscription = self.begin();
            self.live(subscription).await;
            if !self.is_in_a_hurry() && self.chance.once_in(4) {
                runtime::sleep(Duration::from_millis(self.chance.between(200, 4000))).await;
            }
        }
    }

    fn is_in_a_hurry(&self) -> bool {
        self.hurry.load(Ordering::Relaxed)
    }

    /// Subscribes again. The new subscription starts after the last record that was received.
    fn begin(&mut self) -> Subscription<S::Service> {
        let subscription = self.client.subscribe(self.has + 1);
        // Some subscribers do not ask for the state at first. If they are told that their next record is purged, they subscribe again and
        // ask for the state.
        self.is_new = false;
        let takes_state = self.chance.half() || std::mem::take(&mut self.is_behind);
        match self.chance.below(8) {
            // Some subscribers lose all their data, and begin again with the state of any replica.
            0 if !self.is_in_a_hurry() => {
                (self.has, self.is_new) = (0, true);
                self.client.subscribe_with_state()
            }
            _ if takes_state => subscription.or_state(),
            _ => subscription,
        }
    }

    /// Follows the log until the subscriber crashes.
    async fn live(&mut self, mut subscription: Subscription<S::Service>) {
        let mut left = 1 + self.chance.below(300);
        while left > 0 || self.is_in_a_hurry() {
            left = left.saturating_sub(1);
            let Ok(event) = runtime::timeout(GLANCE, subscription.next()).await else { continue };
            match event {
                Ok(Event::Record(logged)) => {
                    let given = Given {
                        index: logged.index,
                        term: logged.term,
                        time: nanos(logged.time),
                        command: encode(&logged.command),
                    };
                    self.checker.followed(self.id, self.has, &given);
                    self.has = logged.index;
                }
                Ok(Event::State { index, snapshot }) => {
                    let least = if self.is_new { 0 } else { self.has + 1 };
                    self.checker.followed_state(self.id, least, index, snapshot.index, snapshot.digest);
                    (self.has, self.is_new) = (index, false);
                }
                Err(SubscribeError::Purged { first, .. }) => {
                    self.checker.purged(self.id, self.has, first);
                    self.is_behind = true;
                    runtime::sleep(PAUSE).await;
                    return;
                }
                Err(error) => {
                    let sentence = format!("subscriber {}: {error}", self.id);
                    self.checker.violation(Invariant::Subscription, sentence);
                    return;
                }
            }
            // Sometimes the subscriber is slow. Then the node has two choices: it waits for the subscriber, or it purges records that the
            // subscriber has not read yet.
            if !self.is_in_a_hurry() && self.chance.once_in(100) {
                runtime::sleep(Duration::from_millis(self.chance.between(10, 2500))).await;
            }
        }
    }
}
