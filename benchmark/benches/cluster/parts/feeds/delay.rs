//! The time from a write's reply until the sink has the record, at a fixed rate of writes. A delivery before the reply counts as zero.

use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;
use lovebird_benchmark::{Goal, Latencies, duration, grouped, times};
use serde_json::json;
use tokio::time::sleep;

use super::writer::Writer;
use super::{control, median};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::feeds::{JOURNAL, Journal};

const RATIO_MAX: f64 = 5.0;

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let cluster = control::start(dir, 1, &[JOURNAL]).await?;
    let (mut writer, journal) = (Writer::connect(&cluster, 0).await?, Journal::new(dir, JOURNAL, 0));
    let rate = scale.feeds.writes_per_second;
    writer.pace(rate, sleep(scale.warm_up).map(Ok)).await?;
    let (mut write_p99_s, mut delay_p99_s) = (Vec::new(), Vec::new());
    for _ in 0..scale.rounds {
        let before = writer.written.records;
        let ((), replies) = writer.pace(rate, sleep(2 * scale.slice).map(Ok)).await?;
        control::delivered(&journal, writer.written).await?;
        let (deliveries, mut writes, mut delays) = (journal.all()?, Latencies::new(), Latencies::new());
        for (nth, reply) in (before + 1..).zip(replies) {
            let delivery = deliveries[deliveries.partition_point(|delivery| delivery.tally.records < nth)];
            writes.record(reply.took);
            delays.record(delivery.at.duration_since(reply.at).unwrap_or_default());
        }
        write_p99_s.push(writes.percentile(99.0).as_secs_f64());
        delay_p99_s.push(delays.percentile(99.0).as_secs_f64());
    }
    let [write, delay] = [&write_p99_s, &delay_p99_s].map(|rounds| Duration::from_secs_f64(median(rounds)));
    let ratio = delay.div_duration_f64(write);
    let goal = Goal {
        figure: format!("from reply to delivery at {} writes/s, p99", grouped(rate)),
        goal: format!("at most {} of the writes", times(RATIO_MAX)),
        measured: format!("{} ({} to {})", times(ratio), duration(delay), duration(write)),
        met: ratio <= RATIO_MAX,
    };
    let figures = json!({ "write_p99_s": write_p99_s, "delay_p99_s": delay_p99_s });
    Ok(Part { name: "delay", tables: Vec::new(), goals: vec![goal], figures })
}
