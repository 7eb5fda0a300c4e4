//! Kills the leader under load and measures the time until writes succeed again.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lovebird::Options;
use lovebird_benchmark::{Goal, Spread, Table, duration, lock};
use serde_json::json;

use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Client, Freshness, Outcome, System, Target};
use crate::systems::{Lovebird, Settings};

/// Goal: after the kill, the longest gap between two acknowledged writes is at most this many election timeouts.
const GOAL: u32 = 2;

/// Number of callers that write.
const CALLERS: u32 = 64;

/// The run fails if no write succeeds for this long after the kill.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The result of one kill.
struct Failover {
    /// Time from the kill to the first acknowledgement of a write that began after the kill.
    flows_again: Duration,
    /// The longest time between two acknowledged writes.
    worst_gap: Duration,
    /// Number of writes that failed or have an unknown outcome.
    failed: u64,
}

/// Starts a new cluster for each trial and kills its leader.
pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut trials = Vec::new();
    for trial in 1..=scale.kills {
        eprintln!("the leader is killed, trial {trial}");
        trials.push(kill(&dir.join(trial.to_string()), scale).await?);
    }
    let election = Options::default().election;
    let mut table = Table::new(
        format!("the leader is killed during writes from {CALLERS} callers, {} times", trials.len()),
        &["what", "median", "min", "max"],
    );
    let spread = |of: fn(&Failover) -> Duration| {
        Spread::of(&trials.iter().map(|trial| of(trial).as_secs_f64()).collect::<Vec<_>>())
    };
    let (flows, gap) = (spread(|trial| trial.flows_again), spread(|trial| trial.worst_gap));
    for (what, Spread { median, min, max }) in
        [("until a new write is acknowledged", flows), ("worst gap", gap)]
    {
        let cell = |seconds| duration(Duration::from_secs_f64(seconds));
        table.row([what.to_owned(), cell(median), cell(min), cell(max)]);
    }
    let failed: u64 = trials.iter().map(|trial| trial.failed).sum();
    table.note(format!(
        "{failed} writes failed. The election timeout is {}. The client retries its writes automatically.",
        duration(election)
    ));
    let limit = election * GOAL;
    let goal = Goal {
        figure: "leader killed, until writes flow again".to_owned(),
        goal: format!("within {GOAL} election timeouts, {}", duration(limit)),
        measured: format!(
            "{} (median), {} (worst)",
            duration(Duration::from_secs_f64(flows.median)),
            duration(Duration::from_secs_f64(flows.max))
        ),
        met: flows.max <= limit.as_secs_f64(),
    };
    let figures = json!({
        "flows_again_s": { "median": flows.median, "min": flows.min, "max": flows.max },
        "worst_gap_s": { "median": gap.median, "min": gap.min, "max": gap.max },
        "failed": failed,
    });
    Ok(Part { name: "failover", tables: vec![table], goals: vec![goal], figures })
}

/// Times of the acknowledgements.
struct AckTimes {
    begun: Instant,
    /// Time of the last acknowledgement, and the longest time between two acknowledgements.
    last_and_gap: Mutex<(Duration, Duration)>,
    /// Time of the first acknowledgement of a write that began after the time `from`. Both times are in nanoseconds since the time `begun`.
    /// `u64::MAX` before this acknowledgement.
    first_behind: AtomicU64,
    from: AtomicU64,
    over: AtomicBool,
    failed: AtomicU64,
}

impl AckTimes {
    fn acknowledged(&self, sent: Duration) {
        let now = self.begun.elapsed();
        let mut ack_times = lock(&self.last_and_gap);
        ack_times.1 = ack_times.1.max(now - ack_times.0);
        ack_times.0 = now;
        if sent.as_nanos() as u64 >= self.from.load(Ordering::SeqCst) {
            self.first_behind.fetch_min(now.as_nanos() as u64, Ordering::SeqCst);
        }
    }
}

async fn kill(dir: &Path, scale: &Scale) -> Outcome<Failover> {
    let mut system = Lovebird::start(dir, Settings::default()).await?;
    let client = system.connect(Target::Leader).await?;
    let ack_times = Arc::new(AckTimes {
        begun: Instant::now(),
        last_and_gap: Mutex::default(),
        first_behind: AtomicU64::new(u64::MAX),
        from: AtomicU64::new(u64::MAX),
        over: AtomicBool::new(false),
        failed: AtomicU64::new(0),
    });
    let callers: Vec<_> =
        (0..CALLERS).map(|key| tokio::spawn(write(client.clone(), key, ack_times.clone()))).collect();
    tokio::time::sleep(scale.slice).await;
    let leader = system.await_leader().await?;
    // Forgets all gaps before the kill. For example, there was a gap while the clients connected.
    lock(&ack_times.last_and_gap).1 = Duration::ZERO;
    system.kill(leader)?;
    let killed = ack_times.begun.elapsed();
    ack_times.from.store(killed.as_nanos() as u64, Ordering::SeqCst);
    while ack_times.first_behind.load(Ordering::SeqCst) == u64::MAX
        && ack_times.begun.elapsed() < killed + WAIT_MAX
    {
        tokio::time::sleep(scale.slice).await;
    }
    // A second election would show as a gap in this time.
    tokio::time::sleep(scale.slice * 4).await;
    ack_times.over.store(true, Ordering::SeqCst);
    for caller in callers {
        let (key, last) = caller.await??;
        let found = client.read(key, Freshness::Linearizable).await?.ok_or("a value is lost")?;
        if Value::read(key, &found)?.0 < last {
            return Err(format!("write {last} of key {key} was acknowledged and is lost").into());
        }
    }
    let first = ack_times.first_behind.load(Ordering::SeqCst);
    if first == u64::MAX {
        return Err("writes did not flow again after the leader was killed".into());
    }
    Ok(Failover {
        flows_again: Duration::from_nanos(first) - killed,
        worst_gap: lock(&ack_times.last_and_gap).1,
        failed: ack_times.failed.load(Ordering::SeqCst),
    })
}

/// Writes until the test is over. Returns the key and the last acknowledged write.
async fn write<C: Client>(client: C, key: u32, ack_times: Arc<AckTimes>) -> Outcome<(u32, u64)> {
    let (mut last, mut next) = (0, 0);
    while !ack_times.over.load(Ordering::SeqCst) {
        next += 1;
        let sent = ack_times.begun.elapsed();
        match client.write(key, Value(next).bytes(key, 100)).await {
            Ok(()) => {
                last = next;
                ack_times.acknowledged(sent);
            }
            Err(_) => {
                ack_times.failed.fetch_add(1, Ordering::SeqCst);
            }
        }
    }
    Ok((key, last))
}
