//! The server of `docs/guide/reprocessing.md`.

use std::collections::BTreeMap;

use lovebird::jobs::{JobClient, JobVersion};
use lovebird::serve::axum::extract::{Path, State};
use lovebird::serve::axum::{Router, routing::get};
use lovebird::serve::{App, Failure, Server};
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, StateMachine, feeds::commands, services::NoService};

/// The number of clicks on each page.
#[derive(Default)]
struct Counts(BTreeMap<String, u64>);

impl StateMachine for Counts {
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = u64;
    type Snapshot = BTreeMap<String, u64>;

    fn apply(&mut self, _: &Context, page: String) {
        *self.0.entry(page).or_default() += 1;
    }

    fn query(&self, _: &Context, page: String) -> u64 {
        self.0.get(&page).copied().unwrap_or(0)
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, counts: Self::Snapshot) {
        self.0 = counts;
    }
}

async fn click(State(app): State<App<NoService>>, Path(page): Path<String>) -> Result<(), Failure> {
    app.node().lazy_groups::<Topic<String>>("clicks").propose(page).await?;
    Ok(())
}

async fn count(State(app): State<App<NoService>>, Path(page): Path<String>) -> Result<String, Failure> {
    let counts = JobClient::<Counts>::new(app.node().lazy_groups("counts"));
    Ok(format!("{}\n", counts.query(page).await?))
}

fn main() -> std::process::ExitCode {
    let clicks = commands::<Topic<String>>("clicks");
    let version_1 = JobVersion::new("counts", 1, 1, Counts::default)
        .stream_by_log_time(clicks.clone(), |_time, page| Some(page));
    let version_2 = JobVersion::new("counts", 2, 1, Counts::default)
        .stream_by_log_time(clicks, |_time, page| Some(page.to_lowercase()));

    Server::new(NoService::default)
        .name("clicks-demo")
        .topic::<String>("clicks", 1, Retention::forever())
        .job(version_1)
        .job(version_2)
        .routes(Router::new().route("/clicks/{page}", get(count).post(click)))
        .main()
}
