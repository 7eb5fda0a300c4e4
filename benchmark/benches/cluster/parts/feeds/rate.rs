//! A subscription and two feeds take turns to read, decode and tally the same log. Each clock starts when the first records have arrived.
//!
//! The feed in its own process reads over the network, as the subscription does. The feed on a node reads that node's log.

use std::path::Path;
use std::time::Instant;

use lovebird::Event;
use serde_json::json;

use super::writer::{VALUE_BYTES, Writer};
use super::{control, median};
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::feeds::{JOURNAL, Journal, Tally, start_outside};

const RATIO_MIN: f64 = 0.7;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    // Each round resumes a feed of its own. One more feed stays paused, and so holds the log for all readers.
    let names: Vec<String> = (0..=scale.rounds).map(|round| format!("{JOURNAL}-{round}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let cluster = control::start(dir, 1, &names).await?;
    control::pause(&cluster, &names, scale).await?;
    let mut writer = Writer::connect(&cluster, 0).await?;
    writer.append(scale.feeds.read_records, VALUE_BYTES, scale).await?;
    tokio::time::sleep(scale.feeds.rest).await;

    let (mut plain, mut on_node, mut outside) = (Vec::new(), Vec::new(), Vec::new());
    for (round, name) in names[1..].iter().enumerate() {
        for turn in round..round + 3 {
            match turn % 3 {
                0 => plain.push(subscription_rate(&writer).await?),
                1 => {
                    control::resume(&cluster, name).await?;
                    on_node.push(feed_rate(&Journal::new(dir, name, 0), writer.written).await?);
                }
                _ => {
                    let name = format!("outside-{round}");
                    let _process = start_outside(&cluster, &name)?;
                    outside.push(feed_rate(&Journal::new(dir, &name, 0), writer.written).await?);
                }
            }
        }
    }
    let goals = [("a feed on a node", &on_node), ("a feed in its own process", &outside)]
        .map(|(figure, rates)| at_least(figure, "a subscription", RATIO_MIN, median(rates), median(&plain)));
    let figures = json!({ "subscription": plain, "on_node": on_node, "outside": outside });
    Ok(Part { name: "rate", tables: Vec::new(), goals: goals.into(), figures })
}

async fn subscription_rate(writer: &Writer) -> Outcome<f64> {
    let (mut subscription, mut tally, mut begun) = (writer.client.subscribe(1), Tally::default(), None);
    while tally.records < writer.written.records {
        if let Event::Record(logged) = subscription.next().await? {
            tally.add(&logged.command);
            begun.get_or_insert_with(Instant::now);
        }
    }
    tally.check(writer.written)?;
    Ok(tally.records as f64 / begun.ok_or("the log is empty")?.elapsed().as_secs_f64())
}

async fn feed_rate(journal: &Journal, written: Tally) -> Outcome<f64> {
    let last = control::delivered(journal, written).await?;
    let first = journal.all()?[0];
    let took = last.at.duration_since(first.at).unwrap_or_default();
    Ok((last.tally.records - first.tally.records) as f64 / took.as_secs_f64())
}
