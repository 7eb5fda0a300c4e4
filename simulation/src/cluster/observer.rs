//! Reports the messages and the statuses of the nodes to the checker.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Role, Status};
use lovebird_transport::Delivery;
use madsim::time::TimeHandle;

use crate::check::{Checker, Invariant};
use crate::cluster::network::Links;
use crate::cluster::{Cluster, Replica};
use crate::trace::EventKind;

/// Interval at which the nodes' statuses are read.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Reports every message to the checker.
pub(crate) fn observe_links(links: &Links, checker: &Checker) {
    let checker = checker.clone();
    let start = TimeHandle::current().elapsed();
    links.observe(move |message| {
        let arrival_nanos = match message.fate {
            Delivery::Arrives { at, .. } => Some(at.saturating_sub(start).as_nanos() as u64),
            Delivery::Lost | Delivery::Reset => None,
        };
        checker.trace_event(|| EventKind::Message {
            from: message.from,
            to: message.to,
            kind: message.kind.into(),
            bytes: message.bytes as u64,
            arrival_nanos,
        });
    });
}

fn check_status(checker: &Checker, status: &Status) {
    let node = status.id;
    checker.on_versions(node, status.versions);
    if status.role == Role::Leader {
        checker.on_leader(node, status.term);
    }
    if status.applied > status.committed || status.snapshot > status.applied {
        checker.violation(
            Invariant::AppliedInOrder,
            format!("node {node} reports an impossible status.\n{status:?}"),
        );
    }
}

/// Reads the status of all nodes at intervals, and reports it to the checker.
pub(crate) async fn observe(cluster: Arc<Cluster>, checker: Checker) {
    observe_nodes(cluster, checker, |checker, replica| {
        replica.node.divergences().iter().for_each(|(group, found)| checker.on_divergence(*group, found));
    })
    .await;
}

/// Like [`observe`], but leaves the results of each node's audit to `check_audit`.
pub(crate) async fn observe_nodes(
    cluster: Arc<Cluster>,
    checker: Checker,
    check_audit: fn(&Checker, &Replica),
) {
    let mut known = std::collections::BTreeMap::new();
    loop {
        for further in checker.further() {
            cluster.statuses_of(further.group()).iter().for_each(|status| check_status(&further, status));
        }
        cluster.observe_groups();
        cluster.observe_room();
        for (node, replica) in cluster.replicas() {
            let status = replica.node.status();
            cluster.record_term(node, status.term);
            check_status(&checker, &status);
            check_audit(&checker, &replica);
            let now = (status.role, status.term, status.committed, status.applied);
            if known.insert(node, now) != Some(now) {
                checker.trace_event(|| EventKind::Status {
                    node,
                    role: format!("{:?}", status.role).to_lowercase().into(),
                    term: status.term,
                    committed: status.committed,
                    applied: status.applied,
                });
            }
        }
        // In such a run, the nodes have longer timeouts, and so fewer terms.
        runtime::sleep(if cluster.has_all_incidents() { POLL_INTERVAL * 5 } else { POLL_INTERVAL }).await;
    }
}
