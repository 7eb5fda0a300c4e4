//! Keeps the metrics for the watermarks and the late records of the jobs up to date.
//!
//! Each node answers for the groups that it leads. So the sum over the nodes counts each late record once, and a
//! follower that replays its log after a restart counts none.

use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime::{self, join_all};
use lovebird_core::ports::transport::Read;

use super::host::{Host, clients_of};
use super::machine::{Answer, AnyJob, Query};
use super::metrics::EventTime;
use super::progress::Positions;
use super::version::Declared;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn publish(host: &Host) {
    let Some(node) = host.place.node() else { return };
    join_all(host.declared.iter().map(|declared| publish_version(host, node, declared))).await;
}

async fn publish_version(host: &Host, node: &NodeAccess, declared: &Declared) {
    let name = declared.name();
    let mut seen: Vec<u64> = declared.late.iter().map(|counter| counter.total()).collect();
    let mut late_records = 0;
    loop {
        let mut led = Vec::new();
        let groups = host.place.ids(&name).into_iter().flatten().zip(&declared.late);
        for (number, (group, counter)) in groups.enumerate() {
            let total = counter.total();
            if node.replica(group).is_some_and(|replica| replica.leads) {
                late_records += total - seen[number];
                led.push(number);
            }
            seen[number] = total;
        }
        let mut figures = EventTime { late_records, ..EventTime::default() };
        if !led.is_empty() {
            let clients = clients_of(&host.place, &declared.id).await.unwrap_or_default();
            let now_ns = node.log_time_ns().unwrap_or_else(runtime::unix_time);
            for client in led.iter().filter_map(|number| clients.get(*number)) {
                add_group(&mut figures, client, now_ns).await;
            }
        }
        figures.publish(node, &name);
        runtime::sleep(PUBLISH_INTERVAL).await;
    }
}

/// Wakes no group. One that has not begun, or does not answer, adds nothing.
async fn add_group(figures: &mut EventTime, group: &Client<AnyJob>, now_ns: u64) -> Option<()> {
    let age = |time_ns: u64| Duration::from_nanos(now_ns.saturating_sub(time_ns));
    let Answer::Progress(progress) = group.query(Query::Progress, Read::Stale).await.ok()?.answer else {
        return None;
    };
    if progress.watermark > 0 {
        figures.watermark_lag = figures.watermark_lag.max(age(progress.watermark));
    }
    // The watermark of a quiet job rightly stands still. Only a waiting timer shows that output is overdue.
    let lane = progress.lanes.into_keys().next().filter(|_| progress.is_live)?;
    let answered = group.query(Query::Receipt(lane, Positions::new()), Read::Stale).await.ok()?;
    let Answer::Receipt(receipt) = answered.answer else { return None };
    figures.timer_delay = figures.timer_delay.max(age(receipt?.next_timer?));
    Some(())
}
