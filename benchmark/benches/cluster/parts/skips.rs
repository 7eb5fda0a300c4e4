//! Automatic skips: what the setting costs, alone and among the recommended ones, and how long a command that panics holds the writes up.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lovebird::{Cause, ProposeError, Read};
use lovebird_benchmark::{Goal, Spread, duration};
use serde_json::json;

use super::goals::at_least;
use super::writes::{figures, rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::{POISONED_KEY, Put, Values};
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

const RATE_GOAL: f64 = 0.97;
const NAME: &str = "lovebird-skipping";
const RECOMMENDED_RATE_GOAL: f64 = 0.95;
const RECOMMENDED_NAME: &str = "lovebird-recommended";
const STATE_MIB: usize = 100;

/// Fewer than a group may skip in a minute.
const PANICS: usize = 3;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    Ok(Part::of_rows("skips", vec![cost(dir, scale).await?, outage(&dir.join("outage"), scale).await?]))
}

async fn cost(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let plain = Lovebird::start(&dir.join("without"), Settings::default()).await?;
    let mut skipping =
        Lovebird::start(&dir.join("with"), Settings { skips: true, ..Settings::default() }).await?;
    skipping.name = NAME;
    let settings = Settings { skips: true, scrubs: true, has_fast_failover: true, ..Settings::default() };
    let mut recommended = Lovebird::start(&dir.join("recommended"), settings).await?;
    recommended.name = RECOMMENDED_NAME;
    let subjects: [&dyn Subject; 3] = [
        &RunningSystem::new(plain, dir),
        &RunningSystem::new(skipping, dir),
        &RunningSystem::new(recommended, dir),
    ];
    let callers = [1, scale.peak_callers];
    let rows = rows(&subjects, Clients::Shared, Mix::writes(100), &callers, scale).await?;
    let compared = [
        (NAME, "automatic skips", RATE_GOAL),
        (RECOMMENDED_NAME, "the recommended settings", RECOMMENDED_RATE_GOAL),
    ];
    let cases = compared.into_iter().flat_map(|subject| callers.map(|callers| (subject, callers)));
    let goals = cases.filter_map(|((name, setting, goal), callers)| {
        let (with, without) = rate(&rows, name, callers).zip(rate(&rows, "lovebird", callers))?;
        let figure = format!("writes with {setting}, {callers} callers");
        Some(at_least(&figure, "the rate without", goal, with, without))
    });
    let tables =
        vec![table(format!("writes with and without automatic skips, {} rounds", scale.rounds), &rows)];
    Ok(Part { name: "cost", tables, goals: goals.collect(), figures: figures(&rows) })
}

async fn outage(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let ballast_mib = scale.ballast_mib.min(STATE_MIB);
    let mut cluster =
        Lovebird::start(dir, Settings { skips: true, ballast_mib, ..Settings::default() }).await?;
    let client = cluster.client().await?;
    let put = |key| client.propose(Put { key, value: Bytes::from_static(b"value") });
    let written = put(0).await?.index;
    for address in cluster.addresses() {
        lovebird::connect::<Values>("benchmark", [address.clone()]).query(0, Read::AtLeast(written)).await?;
        lovebird::operate([address.clone()]).take_snapshot().await?;
    }

    // From sending the command that panics, until the next write is acknowledged.
    let mut outages = Vec::new();
    for _ in 0..PANICS {
        let begun = Instant::now();
        match put(POISONED_KEY).await {
            Err(ProposeError::NotCommitted { cause: Cause::Skipped, .. }) => put(0).await?,
            other => return Err(format!("the command was not skipped: {other:?}").into()),
        };
        outages.push(begun.elapsed().as_secs_f64());
    }

    // From starting a follower's process, until it answers from its state.
    let follower = (cluster.await_leader().await? + 1) % 3;
    cluster.kill(follower)?;
    let begun = Instant::now();
    cluster.start_again(follower)?;
    let reader = lovebird::connect::<Values>("benchmark", [cluster.addresses()[follower].clone()]);
    reader.with_timeout(Duration::from_secs(60)).query(0, Read::AtLeast(written)).await?;
    let restart = begun.elapsed();

    let outage = Duration::from_secs_f64(Spread::of(&outages).median);
    let goal = Goal {
        figure: format!("pause of the writes after a panic, on a state of {ballast_mib} MiB"),
        goal: "at most twice the restart of a replica, plus 2 s".to_owned(),
        measured: format!("{} (a restart takes {})", duration(outage), duration(restart)),
        met: outage <= restart * 2 + Duration::from_secs(2),
    };
    let figures = json!({ "outages_s": outages, "restart_s": restart.as_secs_f64() });
    Ok(Part { name: "outage", tables: Vec::new(), goals: vec![goal], figures })
}
