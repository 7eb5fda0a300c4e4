//! A link with a backlog and a client take turns to write as many records into the same group. Queries of that group time both.

use std::path::Path;
use std::time::Instant;

use lovebird::{Client, Read};
use serde_json::json;

use super::writer::{VALUE_BYTES, Writer, batches, write_batches};
use super::{control, median};
use crate::parts::Part;
use crate::parts::goals::at_least;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::feeds::{COPIES, LINK, Tally};

const RATIO_MIN: f64 = 0.5;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let cluster = control::start(dir, 1, &[LINK]).await?;
    let mut source = Writer::connect(&cluster, 0).await?;
    let target = cluster.client::<Tally>(COPIES).await?.group(0);
    let (count, mut expected) = (scale.feeds.link_records, Tally::default());
    let (mut linked, mut direct) = (Vec::new(), Vec::new());
    for _ in 0..scale.rounds {
        control::pause(&cluster, &[LINK], scale).await?;
        // The client's records exist before its clock starts, as those of the link do.
        let prepared: Vec<_> = batches(1, count, VALUE_BYTES).collect();
        let (values, rate) = tokio::try_join!(
            write_batches(&target, prepared, scale),
            watch(&target, expected.records, count)
        )?;
        expected.extend(values);
        direct.push(rate);

        let values = source.append(count, VALUE_BYTES, scale).await?;
        tokio::time::sleep(scale.feeds.rest).await;
        control::resume(&cluster, LINK).await?;
        linked.push(watch(&target, expected.records, count).await?);
        expected.extend(values);
        target.query((), Read::Linearizable).await?.answer.check(expected)?;
    }
    let goal = at_least("a link", "direct writes in batches", RATIO_MIN, median(&linked), median(&direct));
    let figures = json!({ "link": linked, "direct": direct });
    Ok(Part { name: "link", tables: Vec::new(), goals: vec![goal], figures })
}

/// Waits until the target has `count` more records than `before`. Returns their rate since the first ones were seen.
async fn watch(target: &Client<Tally>, before: u64, count: u64) -> Outcome<f64> {
    let reach = async |wanted: u64| {
        control::until("the target has the records", async || {
            let records = target.query((), Read::Stale).await?.answer.records;
            Ok((records >= wanted).then(|| (records, Instant::now())))
        })
        .await
    };
    let ((first, begun), (last, ended)) = (reach(before + 1).await?, reach(before + count).await?);
    Ok(last.saturating_sub(first) as f64 / (ended - begun).as_secs_f64())
}
