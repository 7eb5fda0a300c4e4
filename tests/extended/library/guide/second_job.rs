//! The second job in `docs/guide/reprocessing.md`.

use std::collections::BTreeMap;

use lovebird::feeds::commands;
use lovebird::jobs::JobVersion;
use lovebird::services::NoService;
use lovebird::tables::{Step, Table, TableClient};
use lovebird::testing::Cluster;
use lovebird::topics::{Retention, Topic};
use lovebird::{Context, StateMachine};

/// Emits a page and its new count for each click.
#[derive(Default)]
struct Counts(BTreeMap<String, u64>);

impl StateMachine for Counts {
    type Command = String;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = BTreeMap<String, u64>;

    fn apply(&mut self, context: &Context, page: String) {
        let count = self.0.entry(page.clone()).or_default();
        *count += 1;
        context.emit(&(page, *count));
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, counts: Self::Snapshot) {
        self.0 = counts;
    }
}

type Totals = Table<String, u64>;

fn row((page, count): (String, u64)) -> Option<Step<String, u64>> {
    Some(Step::new().put(&page, &count))
}

fn old_job() -> JobVersion<Counts> {
    JobVersion::new("counts", 1, 1, Counts::default)
        .stream_by_log_time(commands::<Topic<String>>("clicks"), |_time, page| Some(page))
        .output("rows", |name, events| events.link::<Totals, _>(name, "totals", row))
}

fn new_job() -> JobVersion<Counts> {
    JobVersion::new("counts-2", 1, 1, Counts::default)
        .stream_by_log_time(commands::<Topic<String>>("clicks"), |_time, page| Some(page.to_lowercase()))
        .replaces("counts")
        .output("rows", |name, events| events.link::<Totals, _>(name, "totals-2", row))
}

#[tokio::test(start_paused = true)]
async fn the_new_job_corrects_the_past() {
    let mut cluster = Cluster::new(1, |_| NoService::default())
        .with_topic::<String>("clicks", 1, Retention::forever())
        .with_groups("totals", 1, |_| Totals::default())
        .with_job(old_job())
        .started()
        .await;
    let clicks = cluster.groups::<Topic<String>>("clicks").await;
    for page in ["home", "Home", "home"] {
        clicks.propose(page.to_owned()).await.unwrap();
    }

    cluster.add_groups("totals-2", 1, |_| Totals::default()).await;
    cluster.add_job(new_job()).await;
    cluster.feeds_delivered().await;
    cluster.remove_job("counts", 1).await;

    let totals = TableClient::from(cluster.groups::<Totals>("totals-2").await);
    assert_eq!(totals.get("home").await.unwrap(), Some(3));
}
