//! Gives all measured systems the same type, so that one loop can measure them all.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::Mutex;

use crate::load::{ClosedLoop, Measurement, Value, closed};
use crate::system::{Facts, Outcome, System, Target};

/// Assignment of the callers to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clients {
    /// All callers share one client that talks to the leader.
    Shared,
    /// Each caller has its own client with its own connection to the leader.
    Each,
    /// The callers share three clients. Each client talks to a different node.
    Spread,
}

/// A running system. The parts of the benchmark measure the system through this interface.
#[async_trait]
pub(crate) trait Subject: Send + Sync {
    /// Name and guarantees of the system.
    fn facts(&self) -> Facts;

    /// Runs a closed loop and checks that no acknowledged write is lost.
    async fn closed(&self, clients: Clients, load: ClosedLoop) -> Outcome<Measurement>;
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
    async fn within<T>(&self, longest: Duration, load: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let result = match tokio::time::timeout(longest, load).await {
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
            Clients::Spread => (0..3).map(Target::Node).collect(),
        };
        let mut connected = Vec::with_capacity(places.len());
        for place in places {
            connected.push(self.system.connect(place).await?);
        }
        let mut acknowledged = self.acknowledged.lock().await;
        let processes = self.system.processes();
        // If the load takes longer than this, the system has failed.
        let longest = load.warm_up + load.time + Duration::from_secs(60);
        let running = closed(&connected, &processes, &self.dir, load, &mut acknowledged);
        self.within(longest, running).await
    }
}
