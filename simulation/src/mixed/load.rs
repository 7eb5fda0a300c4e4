//! Offers calls at a fixed rate. No call waits for an earlier one, so a slow cluster gets no relief from its callers.

use std::time::Duration;

use futures_util::future::join_all;
use lovebird::shards::GroupId;
use lovebird::{NodeId, Read};
use lovebird_core::ports::runtime::{self, Instant};

use super::cast::{Errand, Sent, Visitor};
use super::scene::Scene;
use crate::plan::Rng;

/// Twice the timeout of a client. So each call has its result before then, if only an error.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

const CLIENTS_MAX: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub(super) struct Load {
    /// The time from one call to the next.
    pub(super) interval: Duration,
    /// How long calls begin. The last ones end later.
    pub(super) length: Duration,
    /// A caller leaves after this time.
    pub(super) patience: Duration,
}

/// A call that has ended.
pub(super) struct Call {
    /// Counted from the beginning of its load.
    pub(super) ended: Duration,
    pub(super) took: Duration,
    /// `None` if its caller has left.
    pub(super) result: Option<Result<(), String>>,
}

impl Load {
    /// A load whose callers wait for their results.
    pub(super) fn new(interval: Duration, length: Duration) -> Load {
        Load { interval, length, patience: PATIENCE }
    }

    /// Makes all calls, and waits for their ends. `call` gets the number of each.
    pub(super) async fn offer(self, call: impl AsyncFn(usize) -> Result<(), String>) -> Vec<Call> {
        let first = Instant::now();
        let call = &call;
        let count = self.length.div_duration_f64(self.interval) as u32;
        let calls = (0..count).map(|number| async move {
            runtime::sleep(self.interval * number).await;
            let begun = Instant::now();
            let result = runtime::timeout(self.patience, call(number as usize)).await.ok();
            let now = Instant::now();
            Call { ended: first.until(now), took: begun.until(now), result }
        });
        join_all(calls).await
    }
}

/// A few clients of one group. They take the calls of a load in turn, so each session has many commands under way.
pub(super) struct Callers {
    pub(super) group: GroupId,
    clients: Vec<(Box<dyn Visitor>, Errand)>,
}

/// How a client finds its group's leader.
#[derive(Clone, Copy)]
pub(super) enum Way {
    ByItself,
    /// It knows only this node, which may have to forward its calls.
    Through(NodeId),
}

impl Callers {
    /// Draws the clients. Their addresses begin at `first_address`, and each has one of these ways.
    pub(super) fn draw(
        scene: &Scene,
        group: GroupId,
        first_address: u64,
        ways: &[Way],
        rng: &mut Rng,
    ) -> Callers {
        let count = rng.between(1, CLIENTS_MAX + 1);
        let clients = (first_address..first_address + count).map(|address| {
            let client = match *rng.one_of(ways) {
                Way::ByItself => scene.cast().visitor(address, None),
                Way::Through(node) => scene.cast().visitor(address, Some(&[node])),
            };
            (client, if rng.once_in(4) { Errand::WithoutSession } else { Errand::Any })
        });
        Callers { group, clients: clients.collect() }
    }

    /// Lets each client find the group and open its session, which no load should have to wait for.
    pub(super) async fn connect(&self) {
        let sent = self.clients.iter().map(|(client, errand)| client.send(self.group, *errand));
        // Under faults, the cluster may not serve. Otherwise the first load reports that.
        _ = runtime::timeout(PATIENCE, join_all(sent)).await;
    }

    pub(super) async fn write(&self, load: Load) -> Vec<Call> {
        load.offer(async |number| {
            let (client, errand) = &self.clients[number % self.clients.len()];
            match client.send(self.group, *errand).await {
                Sent::Acknowledged => Ok(()),
                Sent::Skipped => Err("the command was skipped".to_owned()),
                Sent::Failed(error) => Err(error),
            }
        })
        .await
    }

    pub(super) async fn read(&self, load: Load) -> Vec<Call> {
        load.offer(async |number| {
            let (client, _) = &self.clients[number % self.clients.len()];
            client.read(self.group, Read::Linearizable, PATIENCE / 2).await
        })
        .await
    }
}
