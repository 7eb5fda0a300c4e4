//! One name offers far more than its limit. Measures the latency of another name on the same nodes, which writes at a fixed rate.

use std::path::Path;
use std::time::{Duration, Instant};

use lovebird::{Arrangement, GroupLimits, ProposeError};
use lovebird_benchmark::{Goal, Spread, Table, duration, grouped, times};
use serde_json::json;
use tokio::task::JoinSet;

use super::{VALUE_BYTES, write_all};
use crate::load::{Mix, OpenLoop, Value, paced};
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::Put;
use crate::system::{Outcome, System, Target};
use crate::systems::{GroupCluster, GroupHandle, VALUES};

const LIMITED: &str = "limited";

/// The limited name offers these multiples of its limit. The goal compares the last with the first.
const OFFERS: [u64; 3] = [0, 1, 20];

/// The p99 may grow by this ratio.
const GOAL: f64 = 1.2;

/// The measured name writes this many times as fast as the limit of the other name allows.
const MEASURED_RATE: u64 = 4;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let (cluster, limit) = (start(dir, scale).await?, scale.group_limit);
    let client = cluster.connect(Target::Leader).await?;
    let (rate, mix) = ((limit * MEASURED_RATE) as f64, Mix::writes(VALUE_BYTES));
    let load = OpenLoop { rate, mix, warm_up: scale.warm_up * 2, time: scale.slice * 3 };
    let mut acknowledged = Vec::new();
    let (mut p99s, mut admitted) = (OFFERS.map(|_| Vec::new()), OFFERS.map(|_| Vec::new()));
    for _ in 0..scale.rounds {
        for (place, offer) in OFFERS.into_iter().enumerate() {
            // The offer has its own thread. Otherwise its work would delay the measured callers inside this process.
            let (addresses, time) = (cluster.addresses().to_vec(), load.warm_up * 2 + load.time);
            let offering = tokio::task::spawn_blocking(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(send(&addresses, offer * limit, time))
            });
            p99s[place].push(paced(&client, load, &mut acknowledged).await?.percentile(99.0).as_secs_f64());
            admitted[place].push(offering.await?? as f64 / time.as_secs_f64());
        }
    }
    let mut table = Table::new(
        format!(
            "{} writes/s, beside a name with a limit of {limit}/s, {} rounds",
            grouped(rate),
            scale.rounds
        ),
        &["limited name offers/s", "admitted/s", "p99 of the other name", "min", "max"],
    );
    table
        .note("The admitted commands include an initial burst of at most one second of the service's quota.");
    let (p99s, mut figures) = (p99s.map(|p99s| Spread::of(&p99s)), json!({}));
    let cell = |seconds| duration(Duration::from_secs_f64(seconds));
    for (place, offer) in OFFERS.into_iter().enumerate() {
        let (Spread { median, min, max }, admitted) = (p99s[place], Spread::of(&admitted[place]).median);
        table.row([grouped((offer * limit) as f64), grouped(admitted), cell(median), cell(min), cell(max)]);
        figures[offer.to_string()] =
            json!({ "admitted_per_second": admitted, "p99_s": { "median": median, "min": min, "max": max } });
    }
    let [without, _, with] = p99s.map(|spread| spread.median);
    let goal = Goal {
        figure: format!("one name offers {} times its limit", OFFERS[2]),
        goal: format!("p99 of another name at most {}", times(GOAL)),
        measured: format!("{} ({} to {})", times(with / without), cell(with), cell(without)),
        met: with <= GOAL * without,
    };
    Ok(Part { name: "limit", tables: vec![table], goals: vec![goal], figures })
}

/// Starts a cluster, and creates the limited name in it.
async fn start(dir: &Path, scale: &Scale) -> Outcome<GroupCluster> {
    let mut cluster = GroupCluster::start(dir, scale.few_groups).await?;
    let creation = Arrangement::Create {
        name: LIMITED.to_owned(),
        machine: VALUES.to_owned(),
        count: scale.few_groups,
        replicas: None,
        limits: GroupLimits { commands_per_second: Some(scale.group_limit), ..GroupLimits::default() },
    };
    cluster.operator().arrange(creation).await?;
    write_all(&GroupHandle::connect(cluster.addresses(), LIMITED).await?, Value(0)).await?;
    cluster.settle().await?;
    Ok(cluster)
}

/// Offers `rate` commands a second to the limited name, without waiting for their outcomes. Returns the number of admitted commands.
async fn send(addresses: &[String], rate: u64, time: Duration) -> Outcome<u64> {
    let client = GroupHandle::connect(addresses, LIMITED).await?.0;
    let (mut calls, mut sent, begun) = (JoinSet::new(), 0, Instant::now());
    while rate > 0 && begun.elapsed() < time {
        while sent < (begun.elapsed().min(time).as_secs_f64() * rate as f64) as u32 {
            let group = client.group(sent % client.count());
            let put = Put { key: 0, value: Value(sent.into()).bytes(0, VALUE_BYTES) };
            calls.spawn(async move { group.propose(put).await });
            sent += 1;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut admitted = 0;
    while let Some(outcome) = calls.join_next().await {
        match outcome? {
            Ok(_) => admitted += 1,
            Err(ProposeError::NotCommitted { .. }) => {}
            Err(error) => return Err(format!("a command of the limited name failed: {error}").into()),
        }
    }
    Ok(admitted)
}
