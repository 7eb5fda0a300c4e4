//! A closed loop: each of many callers waits for its answer before it calls again.

use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use lovebird_benchmark::{Latencies, lock};

use super::caller::{Caller, Mix, Value, check_all};
use crate::process::{Usage, device_written_bytes, sent_packets};
use crate::system::{Client, Outcome};

/// Number of histograms that the callers share. With several histograms, callers seldom wait for a lock.
const HISTOGRAMS: usize = 4;

const WARMING_UP: u8 = 0;
const COUNTING: u8 = 1;
const OVER: u8 = 2;

/// Settings of a closed loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClosedLoop {
    pub(crate) callers: usize,
    pub(crate) mix: Mix,
    /// Time at the start that is not measured. In this time, code and caches warm up.
    pub(crate) warm_up: Duration,
    pub(crate) time: Duration,
}

/// The result of a closed loop.
#[derive(Clone, Debug)]
pub(crate) struct Measurement {
    /// Calls per second.
    pub(crate) rate: f64,
    pub(crate) latencies: Latencies,
    /// CPU time and memory of the nodes.
    pub(crate) nodes: Usage,
    /// CPU time and memory of this process, which produces the load.
    pub(crate) client: Usage,
    /// Bytes that were written to the nodes' disk during the measurement, by any process.
    pub(crate) written_bytes: Option<u64>,
    /// TCP packets with data that were sent during the measurement, by any process.
    pub(crate) packets: Option<u64>,
}

impl Measurement {
    /// Context switches of the nodes and the load for each call.
    pub(crate) fn switches(&self) -> f64 {
        self.per_call((self.nodes.switches + self.client.switches) as f64)
    }

    /// Divides the amount `used` by the number of calls.
    pub(crate) fn per_call(&self, used: f64) -> f64 {
        used / (self.latencies.count().max(1) as f64)
    }
}

/// Runs a closed loop in which the callers share `clients` evenly. Before the run, `acknowledged` contains the last acknowledged write of
/// each key. The run updates these values.
pub(crate) async fn closed<C: Client>(
    clients: &[C],
    processes: &[u32],
    dir: &Path,
    load: ClosedLoop,
    acknowledged: &mut Vec<Value>,
) -> Outcome<Measurement> {
    let phase = Arc::new(AtomicU8::new(WARMING_UP));
    let latencies: Arc<[Mutex<Latencies>; HISTOGRAMS]> = Arc::default();
    acknowledged.resize(acknowledged.len().max(load.callers), Value(0));
    // Each caller makes one call before the warm-up. So no connection or handshake is measured, however long it takes.
    let connected = try_join_all((0..load.callers).map(|number| {
        let mut caller = Caller::new(
            clients[number % clients.len()].clone(),
            number as u32,
            load.mix,
            acknowledged[number],
        );
        tokio::spawn(async move { caller.call().await.map(|()| caller) })
    }));
    let mut calling = Vec::with_capacity(load.callers);
    for (number, caller) in connected.await?.into_iter().enumerate() {
        calling.push(tokio::spawn(call(caller?, phase.clone(), latencies.clone(), number % HISTOGRAMS)));
    }
    tokio::time::sleep(load.warm_up).await;
    let own = [std::process::id()];
    let (nodes, client) = (Usage::of(processes)?, Usage::of(&own)?);
    let (before, packets) = (device_written_bytes(dir), sent_packets());
    let begun = Instant::now();
    phase.store(COUNTING, Ordering::Relaxed);
    tokio::time::sleep(load.time).await;
    phase.store(OVER, Ordering::Relaxed);
    let took = begun.elapsed();
    let packets = sent_packets().zip(packets).map(|(after, before)| after.saturating_sub(before));
    let written_bytes =
        device_written_bytes(dir).zip(before).map(|(after, before)| after.saturating_sub(before));
    let (nodes, client) = (Usage::of(processes)?.since(&nodes), Usage::of(&own)?.since(&client));
    let mut callers = Vec::with_capacity(load.callers);
    for caller in calling {
        callers.push(caller.await??);
    }
    check_all(callers, acknowledged).await?;
    let mut all = Latencies::new();
    for some in &*latencies {
        all.add(&lock(some));
    }
    let rate = all.count() as f64 / took.as_secs_f64();
    Ok(Measurement { rate, latencies: all, nodes, client, written_bytes, packets })
}

/// Calls until the time is over.
async fn call<C: Client>(
    mut caller: Caller<C>,
    phase: Arc<AtomicU8>,
    latencies: Arc<[Mutex<Latencies>; HISTOGRAMS]>,
    histogram: usize,
) -> Outcome<Caller<C>> {
    loop {
        let begun = Instant::now();
        caller.call().await?;
        let took = begun.elapsed();
        match phase.load(Ordering::Relaxed) {
            COUNTING => {
                lock(&latencies[histogram]).record(took);
            }
            OVER => return Ok(caller),
            _ => {}
        }
    }
}
