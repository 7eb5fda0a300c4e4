//! Offers four times the load that the cluster can handle. The cluster must refuse the excess quickly, and its memory must not grow.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lovebird::ProposeError;
use lovebird_benchmark::{Goal, Latencies, Table, duration, grouped, mebibytes};
use serde_json::json;
use tokio::sync::Mutex;

use crate::load::{ClosedLoop, Mix, Value};
use crate::parts::Part;
use crate::process::Usage;
use crate::scale::Scale;
use crate::service::Put;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::{Outcome, System};
use crate::systems::{Lovebird, Settings};

/// Offered load, as a multiple of the peak rate.
const TIMES: f64 = 4.0;

/// Number of clients that produce the load. Each client has its own connection.
const CLIENTS: usize = 4;

/// Goal: the median time until a refusal arrives is at most this long.
const REFUSED_MAX: Duration = Duration::from_millis(50);

/// The outcomes of all calls.
#[derive(Default)]
struct CallStats {
    offered: AtomicU64,
    acknowledged: AtomicU64,
    unknown: AtomicU64,
    refused: Mutex<Latencies>,
    answered: Mutex<Latencies>,
}

/// Offers too much load for a while.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let system = Lovebird::start(dir, Settings::default()).await?;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(system.client().await?.without_session().with_timeout(Duration::from_secs(2)));
    }
    let processes = system.processes();
    let subject = RunningSystem::new(system, dir);
    let (warm_up, time) = (scale.warm_up, scale.slice);
    let peak = ClosedLoop { callers: scale.peak_callers, mix: Mix::writes(100), warm_up, time };
    // A very short slice may end before the first answer, and then nothing would be offered.
    let peak = subject.closed(Clients::Shared, peak).await?.rate.max(1.0 / time.as_secs_f64());
    let before = Usage::of(&processes)?.resident_bytes;
    let stats = Arc::new(CallStats::default());
    let begun = Instant::now();
    let mut largest = before;
    let mut ticks = tokio::time::interval(Duration::from_millis(1));
    let mut calls = Vec::new();
    while begun.elapsed() < time * 2 {
        ticks.tick().await;
        let due = (begun.elapsed().as_secs_f64() * peak * TIMES) as u64;
        while stats.offered.load(Ordering::Relaxed) < due {
            let number = stats.offered.fetch_add(1, Ordering::Relaxed);
            let client = clients[number as usize % CLIENTS].clone();
            let stats = stats.clone();
            calls.push(tokio::spawn(async move {
                let begun = Instant::now();
                let value = Value(number).bytes(1, 100);
                match client.propose(Put { key: 1, value }).await {
                    Ok(_) => {
                        stats.acknowledged.fetch_add(1, Ordering::Relaxed);
                        stats.answered.lock().await.record(begun.elapsed());
                    }
                    Err(ProposeError::NotCommitted { .. }) => {
                        stats.refused.lock().await.record(begun.elapsed())
                    }
                    Err(_) => {
                        stats.unknown.fetch_add(1, Ordering::Relaxed);
                    }
                }
            }));
        }
        largest = largest.max(Usage::of(&processes)?.resident_bytes);
    }
    let took = begun.elapsed().as_secs_f64();
    for call in calls {
        call.await?;
    }
    // After the overload, the cluster must reach its earlier rate again.
    let after = ClosedLoop { callers: scale.peak_callers, mix: Mix::writes(100), warm_up, time };
    let after = subject.closed(Clients::Shared, after).await?.rate;
    Ok(report(&stats, took, [peak, after], [before, largest]).await)
}

async fn report(stats: &CallStats, took: f64, [peak, after]: [f64; 2], [before, largest]: [u64; 2]) -> Part {
    let count = |of: &AtomicU64| of.load(Ordering::Relaxed) as f64;
    let (offered, acknowledged) = (count(&stats.offered), count(&stats.acknowledged));
    let (refused, answered) = (stats.refused.lock().await.clone(), stats.answered.lock().await.clone());
    let title = format!("overload: {} clients offer {TIMES} times the peak of {}/s", CLIENTS, grouped(peak));
    let mut table = Table::new(title, &["what", "a second", "share", "p50", "p99"]);
    let mut row = |what: &str, number: f64, latencies: Option<&Latencies>| {
        let latency =
            |percent| latencies.map_or("".to_owned(), |latencies| duration(latencies.percentile(percent)));
        let share = format!("{:.0} %", number / offered * 100.0);
        table.row([what.to_owned(), grouped(number / took), share, latency(50.0), latency(99.0)]);
    };
    row("offered", offered, None);
    row("acknowledged", acknowledged, Some(&answered));
    row("refused, certainly not committed", refused.count() as f64, Some(&refused));
    row("outcome unknown", count(&stats.unknown), None);
    table.note(format!(
        "The three nodes together used {} of memory before the overload, and at most {} during it; afterwards, the peak throughput was {}/s.",
        mebibytes(before as f64),
        mebibytes(largest as f64),
        grouped(after)
    ));
    let p50 = refused.percentile(50.0);
    let goal = Goal {
        figure: format!("overload by {TIMES} times the peak"),
        goal: format!("what is too much is refused within {} (p50)", duration(REFUSED_MAX)),
        measured: format!("{} (p50), {} (p99)", duration(p50), duration(refused.percentile(99.0))),
        met: p50 <= REFUSED_MAX,
    };
    let figures = json!({
        "peak": peak,
        "peak_after": after,
        "offered": offered / took,
        "acknowledged": acknowledged / took,
        "refused": refused.count() as f64 / took,
        "unknown": count(&stats.unknown) / took,
        "refused_p50_s": p50.as_secs_f64(),
        "refused_p99_s": refused.percentile(99.0).as_secs_f64(),
        "acknowledged_p99_s": answered.percentile(99.0).as_secs_f64(),
        "resident_before_bytes": before,
        "resident_largest_bytes": largest,
    });
    Part { name: "overload", tables: vec![table], goals: vec![goal], figures }
}
