//! Gives all measured systems the same type, so that one loop can measure them all.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use lovebird_benchmark::Latencies;
use tokio::sync::Mutex;

use crate::load::{ClosedLoop, Measurement, OpenLoop, Value, closed, paced};
use crate::system::{Facts, Outcome, System, Target};

/// Assignment of the callers to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clients {
    /// All callers share one client that talks to the leader.
    Shared,
    /// Each caller has its own client with its own connection to the leader.
    Each,
}

/// A running system. The parts of the benchmark measure the system through this interface.
#[async_trait]
pub(crate) trait Subject: Send + Sync {
    /// Name and guarantees of the system.
    fn facts(&self) -> Facts;

    /// Runs a closed loop and checks that no acknowledged write is lost.
    async fn closed(&self, clients: Clients, load: ClosedLoop) -> Outcome<Measurement>;

    /// The same for an open loop, with one client.
    async fn paced(&self, load: OpenLoop) -> Outcome<Latencies>;
}

/// The systems with these names.
pub(crate) fn named<'a>(subjects: &[&'a dyn Subject], names: &[&str]) -> Vec<&'a dyn Subject> {
    subjects.iter().copied().filter(|subject| names.iter().any(|name| subject.facts().is(name))).collect()
}

/// A running system and its acknowledged writes.
pub(crate) struct RunningSystem<S> {
    system: S,
    /// The parent directory of all its nodes' data.
    dir: PathBuf,
    acknowledged: Mutex<Vec<Value>>,
}

impl<S> RunningSystem<S> {
    pub(crate) fn into_system(self) -> S {
        self.system
    }

    pub(crate) fn new(system: S, dir: &Path) -> Self {
        RunningSystem { system, dir: dir.to_owned(), acknowledged: Mutex::default() }
    }
}

impl<S: System> RunningSystem<S> {
    /// Runs a load with a timeout. Adds the system's name to any error.
    async fn within<T>(&self, planned: Duration, load: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let result = match tokio::time::timeout(planned + Duration::from_secs(60), load).await {
            Ok(result) => result,
            Err(_) => Err("calls were not answered within a minute".into()),
        };
        result.map_err(|error| format!("{}: {error}", self.system.facts().name).into())
    }
}

#[async_trait]
impl<S: System> Subject for RunningSystem<S> {
    fn facts(&self) -> Facts {
        self.system.facts()
    }

    async fn closed(&self, clients: Clients, load: ClosedLoop) -> Outcome<Measurement> {
        let places = match clients {
            Clients::Shared => vec![Target::Leader],
            Clients::Each => vec![Target::Leader; load.callers],
        };
        let mut connected = Vec::with_capacity(places.len());
        for place in places {
            connected.push(self.system.connect(place).await?);
        }
        let mut acknowledged = self.acknowledged.lock().await;
        let processes = self.system.processes();
        let running = closed(&connected, &processes, &self.dir, load, &mut acknowledged);
        self.within(load.warm_up + load.time, running).await
    }

    async fn paced(&self, load: OpenLoop) -> Outcome<Latencies> {
        let client = self.system.connect(Target::Leader).await?;
        let mut acknowledged = self.acknowledged.lock().await;
        self.within(load.warm_up + load.time, paced(&client, load, &mut acknowledged)).await
    }
}
