//! The cost of the audit and of replays. Clusters take turns: one without the audit, one with it, and one whose leader replays all the time.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use lovebird::{Client, QueryError, Read};
use lovebird_benchmark::Rng;

use super::goals::at_least;
use super::writes::{figures, rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::Values;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

/// With the audit, the rate must be at least this ratio times the rate without it.
const GOAL: f64 = 0.98;

/// A past state lies up to this many records back.
const REACH: u64 = 50_000;

const NAMES: [&str; 3] = ["lovebird-without-audit", "lovebird", "lovebird-replaying"];

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let start = async |name, without_audit| -> Outcome<Lovebird> {
        let mut cluster =
            Lovebird::start(&dir.join(name), Settings { without_audit, ..Settings::default() }).await?;
        cluster.name = name;
        Ok(cluster)
    };
    let (without, with, replaying) =
        (start(NAMES[0], true).await?, start(NAMES[1], false).await?, start(NAMES[2], false).await?);
    let reader = replaying.client().await?;
    let systems = [without, with, replaying].map(|cluster| RunningSystem::new(cluster, dir));
    let (subjects, callers): ([&dyn Subject; 3], _) =
        ([&systems[0], &systems[1], &systems[2]], [scale.peak_callers]);
    let mut answers = 0;
    let writing = rows(&subjects, Clients::Shared, Mix::writes(100), &callers, scale);
    let rows = match select(pin!(writing), pin!(read_the_past(&reader, &mut answers))).await {
        Either::Left((rows, _)) => rows?,
        Either::Right((error, _)) => return Err(error.into()),
    };
    let rate = |name| rate(&rows, name, callers[0]).ok_or("a rate is missing");
    let figure = format!("writes with the audit, {} callers", callers[0]);
    let goal = at_least(&figure, "the rate without it", GOAL, rate(NAMES[1])?, rate(NAMES[0])?);
    let title = format!(
        "writes with the audit and beside {answers} replays, {} callers, {} rounds",
        callers[0], scale.rounds
    );
    Ok(Part {
        name: "history",
        tables: vec![table(title, &rows)],
        goals: vec![goal],
        figures: figures(&rows),
    })
}

/// Reads random past states while the cluster takes writes. Rests during the turns of the other clusters. Returns only after an error.
async fn read_the_past(client: &Client<Values>, answers: &mut u64) -> QueryError {
    let (mut rng, mut last) = (Rng::new(1), 0);
    loop {
        let before = last;
        last = match client.query(0, Read::Stale).await {
            Ok(answered) => answered.index,
            Err(error) => return error,
        };
        if last == before {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        match client.query(0, Read::AsOf(last.saturating_sub(rng.below(REACH)))).await {
            Ok(_) => *answers += 1,
            // A snapshot has just replaced this history, or the replay has given way to the writes for too long.
            Err(
                QueryError::NotKept { .. }
                | QueryError::Unavailable { cause: lovebird::Cause::Temporary, .. },
            ) => {}
            Err(error) => return error,
        }
    }
}
