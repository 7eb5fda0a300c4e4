//! A second job corrects the past results of [`Counts`](super::counts::Counts) in a new table. Jobs in memory and on disk share this story.

use std::time::Duration;

use lovebird::StateMachine;
use lovebird::feeds::{FeedOperator, commands};
use lovebird::jobs::{JobOperator, JobVersion, Stage};
use lovebird::services::NoService;
use lovebird::tables::{Step, Table, TableClient};
use lovebird::topics::Topic;

use super::counts::{Click, Input, Output, Site, at, click};
use crate::in_memory::{Cluster, restart_all};

/// The count of each closed minute, under a key such as `home 0`.
pub type Minutes = Table<String, u64>;

/// Gives a version its input, and lets it fill a table. `spell` returns the page for which a click counts.
pub fn filling<S: StateMachine<Command = Input>>(
    version: JobVersion<S>,
    table: &str,
    spell: fn(&str) -> String,
) -> JobVersion<S> {
    let row = |(_, output): (u32, Output)| match output {
        Output::Closed { minute, page, count } => Some(Step::new().put(&format!("{page} {minute}"), &count)),
        _ => None,
    };
    let input = move |it: Click| [Input::Click(click(&spell(&it.page), it.second))];
    version
        .stream(commands::<Topic<Click>>("clicks"), |click| at(click.second), input)
        .output("rows", |name, events| events.link::<Minutes, _>(name, table, row))
}

/// Returns rows such as `home 0: 2`.
pub async fn rows(cluster: &Cluster<NoService>, table: &str) -> Vec<String> {
    let table = TableClient::from(cluster.groups::<Minutes>(table).await);
    let rows = table.range(..).all().await.unwrap();
    rows.iter().map(|row| format!("{}: {}", row.key, row.value)).collect()
}

/// Writes one click on `home` and one on `Home`, in this minute. They close the minute before it.
pub async fn write_minute(site: &Site, minute: u64) {
    for (group, page) in [(0, "home"), (1, "Home")] {
        site.clicks.group(group).propose(click(page, minute * 60 + 30)).await.unwrap();
    }
}

/// Goes the whole way. `declare` returns version 1 of the job with this name and number of groups, without inputs and outputs.
pub async fn replace_a_job<S: StateMachine<Command = Input>>(
    nodes: u64,
    declare: impl Fn(&str, u32) -> JobVersion<S>,
) {
    let old = filling(declare("old", 1), "wrong", str::to_owned);
    let mut site =
        Site::start_with(nodes, |it| it.with_groups("wrong", 1, |_| Minutes::default()).with_job(old)).await;
    for minute in 0..2 {
        write_minute(&site, minute).await;
    }
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "wrong").await, ["Home 0: 1", "home 0: 1"]);

    // The new job emits the past, too. The old one goes on for its readers.
    site.cluster.add_groups("right", 2, |_| Minutes::default()).await;
    site.cluster.add_job(filling(declare("new", 2), "right", str::to_lowercase).replaces("old")).await;
    write_minute(&site, 2).await;
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "right").await, ["home 0: 2", "home 1: 2"]);
    assert_eq!(rows(&site.cluster, "wrong").await.len(), 4);

    // The old job and its table go, and leave nothing behind.
    let operator = site.cluster.operator().with_timeout(Duration::from_secs(30));
    assert!(operator.delete_groups("wrong").await.is_err(), "the old job still writes to its table");
    JobOperator::new(&operator).delete("old", 1).await.unwrap();
    operator.delete_groups("wrong").await.unwrap();
    site.cluster.remove_job("old", 1).await;
    restart_all(&mut site.cluster).await;
    write_minute(&site, 3).await;
    site.cluster.feeds_delivered().await;
    assert_eq!(rows(&site.cluster, "right").await, ["home 0: 2", "home 1: 2", "home 2: 2"]);
    let versions = JobOperator::new(&operator).status().await.unwrap();
    let versions: Vec<_> = versions.iter().map(|it| (it.job.as_str(), it.stage, &it.trouble)).collect();
    assert_eq!(versions, [("new", Stage::Live, &None)]);
    let feeds = FeedOperator::new(&operator).status().await.unwrap();
    assert!(feeds.iter().all(|feed| feed.name.starts_with("new.v1.")), "{feeds:?}");
    site.cluster.assert_equal_states().await;
}
