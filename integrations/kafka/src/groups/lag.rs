//! Publishes how many records each consumer group has not committed. Only the coordinator counts, so the sum
//! over all nodes is right. It keeps no group awake. Each round also lets the coordinator drop its silent members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::transport::Read;
use tokio::time::{sleep, timeout};

use super::election;
use crate::broker::{Broker, Partition};
use crate::commits;
use crate::offsets::Offsets;

const NAME: &str = "lovebird_kafka_consumer_lag_records";
const HELP: &str = "Log records after the committed offsets of a consumer group";

const INTERVAL: Duration = Duration::from_secs(2);

/// Without an answer in this time, the last known end of a log counts.
const LOOK_UP_TIMEOUT: Duration = Duration::from_millis(700);

/// Clients choose the ids, and an exporter never forgets a series.
const SERIES_MAX: usize = 2000;

/// A consumer group and a topic.
type Series = (String, String);

/// A consumer can still get the records after the log index `expired`, up to `end`.
#[derive(Clone, Copy, Default)]
struct Span {
    expired: u64,
    end: u64,
}

pub(crate) async fn publish(broker: &Broker) {
    let mut published = BTreeSet::<Series>::new();
    let mut spans = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        // While the offsets cannot be read, the old figures are closer to the truth than zeros.
        let Some(lags) = measure(broker, &mut spans).await else { continue };
        for series in lags.keys() {
            if published.len() < SERIES_MAX {
                published.insert(series.clone());
            } else if !published.contains(series) {
                lovebird_core::throttled!(
                    warn,
                    "{NAME} shows only the first {SERIES_MAX} consumer groups and topics"
                );
            }
        }
        for series @ (group, topic) in &published {
            let lag = lags.get(series).copied().unwrap_or(0);
            // The exporter takes two backslashes for an escaped one.
            let group = &group.replace('\\', r"\\");
            broker.node.set_gauge_with(
                NAME,
                HELP,
                &[("consumer_group", group), ("topic", topic)],
                lag as f64,
            );
        }
    }
}

async fn measure(broker: &Broker, spans: &mut BTreeMap<GroupId, Span>) -> Option<BTreeMap<Series, u64>> {
    let mut lags = BTreeMap::new();
    broker.groups(Offsets::NAME).ok()?;
    let offsets = commits::offsets(broker).await.ok()??;
    if broker.has_leader() && offsets.replica_status().await.ok()?.leader.is_none() {
        // After a restart, the group needs a first election.
        offsets.backlog(0, true).await.ok()?;
    }
    match election::coordinator(broker, &offsets).await {
        Ok(coordinator) if broker.has_leader() => coordinator.sweep(),
        _ => return Some(lags),
    }
    let mut asked = BTreeSet::new();
    for id in Offsets::ids(&offsets, Read::Stale).await? {
        for ((name, number), committed) in offsets.query(id.clone(), Read::Stale).await.ok()?.answer {
            let Ok(topic) = broker.settings.find(&name) else { continue };
            let Ok(partition) = broker.partition(&topic, number).await else { continue };
            if topic.is_of_earlier_log(committed.offset) {
                continue;
            }
            if asked.insert(partition.group)
                && let Ok(Some(span)) = timeout(LOOK_UP_TIMEOUT, span_of(&partition)).await
            {
                spans.insert(partition.group, span);
            }
            let Span { expired, end } = spans.get(&partition.group).copied().unwrap_or_default();
            *lags.entry((id.clone(), name)).or_default() +=
                end.saturating_sub(committed.after.index().max(expired));
        }
    }
    Some(lags)
}

async fn span_of(partition: &Partition) -> Option<Span> {
    let end = partition.backlog(0, false).await.ok()?.end.index();
    // A table's rows stand in for the records that its log no longer has.
    let first = if partition.topic.is_compacted {
        1
    } else {
        partition.first_index_in(&partition.status().await.ok()?)
    };
    Some(Span { expired: first - 1, end })
}
