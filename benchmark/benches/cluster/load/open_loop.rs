//! An open loop: calls begin at a fixed rate, even if earlier calls are not answered yet.
//!
//! The latency of a call counts from its planned start. So a stall of the system increases the latency of every call that was planned
//! during the stall (Tene, "How NOT to measure latency"). The calls of each millisecond begin together, because timers are not more
//! precise.

use std::time::{Duration, Instant};

use lovebird_benchmark::Latencies;
use tokio::sync::watch;

use super::caller::{Caller, Mix, Value, check_all};
use crate::system::{Client, Outcome};

/// Maximum number of calls in flight. Further calls wait, and the waiting time counts as latency.
const LANES: u64 = 4_096;

/// Settings of an open loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenLoop {
    /// Calls per second.
    pub(crate) rate: f64,
    pub(crate) mix: Mix,
    pub(crate) warm_up: Duration,
    pub(crate) time: Duration,
}

/// Runs an open loop with `client`, and checks that no acknowledged write is lost. Before the run, `acknowledged` contains the last
/// acknowledged write of each key. The run updates these values.
pub(crate) async fn paced<C: Client>(
    client: &C,
    load: OpenLoop,
    acknowledged: &mut Vec<Value>,
) -> Outcome<Latencies> {
    run(client, load, acknowledged, None).await
}

/// Like [`paced`], but also ends when `work` is done. Adds the result of `work`.
pub(crate) async fn paced_during<C: Client, T>(
    client: &C,
    load: OpenLoop,
    acknowledged: &mut Vec<Value>,
    work: impl Future<Output = Outcome<T>>,
) -> Outcome<(Latencies, T)> {
    let (end, ended) = watch::channel(None);
    let work = async { work.await.inspect(|_| _ = end.send(Some(Instant::now()))) };
    tokio::try_join!(run(client, load, acknowledged, Some(ended)), work)
}

/// The time at which an open loop was told to end. Calls that were planned before it are still made.
type Ended = watch::Receiver<Option<Instant>>;

async fn run<C: Client>(
    client: &C,
    load: OpenLoop,
    acknowledged: &mut Vec<Value>,
    ended: Option<Ended>,
) -> Outcome<Latencies> {
    acknowledged.resize(acknowledged.len().max(LANES as usize), Value(0));
    let begins = Instant::now() + Duration::from_millis(20);
    let mut lanes = Vec::with_capacity(LANES as usize);
    // A short run needs fewer lanes. Each lane costs a read at the end.
    let calls = (load.rate * (load.warm_up + load.time).as_secs_f64()).ceil() as u64;
    for lane in 0..LANES.min(calls) {
        let caller = Caller::new(client.clone(), lane as u32, load.mix, acknowledged[lane as usize]);
        lanes.push(tokio::spawn(call(caller, lane, begins, load, ended.clone())));
    }
    let mut all = Latencies::new();
    let mut callers = Vec::with_capacity(lanes.len());
    for lane in lanes {
        let (caller, took) = lane.await??;
        took.into_iter().for_each(|took| all.record(took));
        callers.push(caller);
    }
    // The checks run at the same time. One after another, they can take more than a minute on a slow machine.
    check_all(callers, acknowledged).await?;
    Ok(all)
}

/// Makes the calls with the numbers `lane`, `lane + LANES`, `lane + 2 * LANES` and so on. Returns the latencies of the calls after the
/// warm-up.
async fn call<C: Client>(
    mut caller: Caller<C>,
    lane: u64,
    begins: Instant,
    load: OpenLoop,
    mut ended: Option<Ended>,
) -> Outcome<(Caller<C>, Vec<Duration>)> {
    let mut took = Vec::new();
    for turn in 0.. {
        let seconds = (turn * LANES + lane) as f64 / load.rate;
        let should = Duration::from_millis((seconds * 1e3) as u64);
        if should >= load.warm_up + load.time {
            break;
        }
        let planned = begins + should;
        if let Some(ended) = &mut ended {
            let ends_earlier = ended.wait_for(|end| end.is_some_and(|end| end < planned));
            if tokio::time::timeout_at(planned.into(), ends_earlier).await.is_ok() {
                break;
            }
        } else {
            tokio::time::sleep_until(planned.into()).await;
        }
        caller.call().await?;
        if should >= load.warm_up {
            took.push(begins.elapsed().saturating_sub(should));
        }
    }
    Ok((caller, took))
}
