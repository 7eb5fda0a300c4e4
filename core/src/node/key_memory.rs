//! Keeps the idempotency keys of all groups within the node's [memory](crate::peers::key_memory) for them.
//!
//! Each group yields the same part of its memory. So idle groups give way to busy ones over time, and nobody has to size anything.

use std::sync::Arc;
use std::time::Duration;

use super::handler::Handler;
use super::lifecycle::UntypedNode;
use crate::instance::{Config, Instance, Servers};
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::peers::key_memory::{AFTER_SHRINKING, SHRINKS_FROM, TROUBLE_FROM, limit_of};
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::{Route, TransportResult, calls};
use crate::service::panics::contain;

/// The time between two measurements.
const INTERVAL: Duration = Duration::from_millis(500);

/// After an eviction, the members need this long to apply it, and to report the result.
const EVICTION_PAUSE: Duration = Duration::from_millis(1500);

/// The number of groups that evict keys at the same time.
const EVICTIONS_AT_ONCE: usize = 32;

/// Each measurement sweeps this many entries of the groups' indexes, which takes about two milliseconds.
const TIDIED_ENTRIES: usize = 16_384;
const TIDIED_ENTRIES_OF_GROUP_MIN: usize = 32;

const ALARM: &str = "key memory";

impl UntypedNode {
    pub(super) fn watch_key_memory(&self, config: &Config) {
        let limit = limit_of(config.key_memory_bytes);
        self.life.tasks.add(runtime::spawn(keep_measuring(self.first.clone(), self.servers(), limit)));
        self.life.tasks.add(runtime::spawn(keep_evicting(self.first.clone(), self.servers())));
    }
}

impl Handler {
    pub(super) async fn report_key_memory(&self, route: Route, used: f64) -> TransportResult<()> {
        if self.instance.consensus.membership().members.contains_key(&route.from) {
            self.instance.peers.key_memory.hear(route.from.node, used);
        }
        Ok(())
    }
}

async fn keep_measuring(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>, limit: u64) {
    let mut before = 0.0;
    while first.stop.get().is_none() {
        let next = Instant::now() + INTERVAL;
        let bytes = tidy(&all(), limit);
        let used = bytes as f64 / limit as f64;
        first.peers.key_memory.hear(first.peers.local().node, used);
        // The program's exporter or subscriber may panic. The monitor reports that.
        let _ = contain(|| show(&first, bytes, limit));
        if used.max(before) >= SHRINKS_FROM && first.replica.version_entry().versions.allow_notes() {
            tell_others(&first, used).await;
        }
        before = used;
        runtime::sleep(Instant::now().until(next)).await;
    }
}

/// Frees what this node may free by itself, and returns the memory that is still in use.
fn tidy(all: &[Arc<Servers>], limit: u64) -> u64 {
    let entries = (TIDIED_ENTRIES / all.len().max(1)).max(TIDIED_ENTRIES_OF_GROUP_MIN);
    let tidy_each = |part: f64| {
        let each = all.iter().map(|servers| servers.instance.replica.tidy_keys(part, entries));
        each.fold((0, 0), |(bytes, replies), each| (bytes + each.bytes, replies + each.reply_bytes))
    };
    let (bytes, reply_bytes) = tidy_each(0.0);
    // Replies yield only as far as they take more than the keys themselves. Small ones would free too little for what callers lose.
    let excess = (bytes as f64 - AFTER_SHRINKING * limit as f64).min(2.0 * reply_bytes as f64 - bytes as f64);
    if (bytes as f64) < SHRINKS_FROM * limit as f64 || excess <= 0.0 {
        return bytes;
    }
    crate::sometimes!("a node drops the oldest replies to keys");
    tidy_each(excess / reply_bytes as f64).0
}

fn show(first: &Instance, bytes: u64, limit: u64) {
    let telemetry = first.replica.telemetry();
    let used = bytes as f64 / limit as f64;
    telemetry.labels.gauge(metrics::KEY_MEMORY_BYTES).set(bytes as f64);
    telemetry.labels.and("budget", "keys").gauge(metrics::KEY_BUDGET_USED_RATIO).set(used);
    if used >= TROUBLE_FROM {
        let text = format!(
            "idempotency keys have used most of their {} MiB, and new keys are refused when these are full. Use keys that carry their \
             time, such as a UUIDv7. Or give keys more memory (--key-memory-mib, `NodeBuilder::key_memory`). A shorter \
             --key-expiry-ms helps only after the stored keys have expired",
            limit.div_ceil(1 << 20)
        );
        telemetry.raise(Trouble::KeyMemory, ALARM, text, Duration::MAX);
    } else if used < SHRINKS_FROM {
        telemetry.end_alarm(ALARM);
    }
}

async fn tell_others(first: &Instance, used: f64) {
    let peers = &first.peers;
    let membership = &first.consensus.membership();
    let others = membership.members.keys().copied().filter(|id| *id != peers.local());
    let told = others.map(|id| async move {
        let endpoint = peers.endpoint_of(id, membership);
        // The next report makes up for a lost one.
        let _ = runtime::timeout(INTERVAL, calls::report_key_memory(&*endpoint, peers.route(id), used)).await;
    });
    let told: Vec<_> = told.collect();
    join_all(told).await;
}

async fn keep_evicting(first: Arc<Instance>, all: impl Fn() -> Vec<Arc<Servers>>) {
    while first.stop.get().is_none() {
        let mut has_evicted = false;
        if first.peers.key_memory.fullest(|| first.consensus.membership()) >= SHRINKS_FROM {
            // The reports change meanwhile. But the groups of one round must yield alike, or the first ones would always yield most.
            let parts: Vec<_> = all()
                .into_iter()
                .filter_map(|servers| Some((part_to_evict(&servers.instance)?, servers)))
                .collect();
            has_evicted = !parts.is_empty();
            for some in parts.chunks(EVICTIONS_AT_ONCE) {
                let evicted: Vec<_> =
                    some.iter().map(|(part, servers)| servers.instance.changer.evict_keys(*part)).collect();
                join_all(evicted).await;
            }
        }
        runtime::sleep(if has_evicted { EVICTION_PAUSE } else { INTERVAL }).await;
    }
}

/// The part of its keys' memory that a group should free. `None` unless this node leads it, and an entry would free anything.
fn part_to_evict(instance: &Instance) -> Option<f64> {
    let Instance { peers, consensus, replica, .. } = instance;
    let used = peers.key_memory.fullest(|| consensus.membership());
    let is_due = used >= SHRINKS_FROM && instance.leads() && replica.version_entry().versions.allow_notes();
    (is_due && replica.can_shrink_keys(consensus.clock().reading().log_time_ns?))
        .then(|| 1.0 - AFTER_SHRINKING / used)
}
