//! Reports the messages and the statuses of the nodes to the checker.

use std::sync::Arc;

use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Role;
use lovebird_transport::Fate;
use madsim::time::TimeHandle;

use super::GLANCE;
use crate::check::{Checker, Invariant};
use crate::cluster::Cluster;
use crate::cluster::network::Links;
use crate::service::Subject;
use crate::trace::What;

/// Reports every message to the checker.
pub(super) fn observe_links(links: &Links, checker: &Checker) {
    let checker = checker.clone();
    let begun = TimeHandle::current().elapsed();
    links.observe(move |passing| {
        let arrives_nanos = match passing.fate {
            Fate::Arrives { at, .. } => Some(at.saturating_sub(begun).as_nanos() as u64),
            Fate::Lost | Fate::Reset => None,
        };
        checker.happens(|| What::Message {
            from: passing.from,
            to: passing.to,
            kind: passing.kind.into(),
            bytes: passing.bytes as u64,
            arrives_nanos,
        });
    });
}

/// Reads the status of all nodes at intervals, and reports it to the checker.
pub(super) async fn observe<S: Subject>(cluster: Arc<Cluster<S>>, checker: Checker) {
    let mut known = std::collections::BTreeMap::new();
    loop {
        for (node, replica) in cluster.replicas() {
            let status = replica.node.status();
            cluster.saw(node, status.term);
            if status.role == Role::Leader {
                checker.leads(node, status.term);
            }
            if status.applied > status.committed || status.snapshot > status.applied {
                checker.violation(
                    Invariant::AppliedInOrder,
                    format!("node {node} reports an impossible status: {status:?}"),
                );
            }
            let now = (status.role, status.term, status.committed, status.applied);
            if known.insert(node, now) != Some(now) {
                checker.happens(|| What::Seen {
                    node,
                    role: format!("{:?}", status.role).to_lowercase().into(),
                    term: status.term,
                    committed: status.committed,
                    applied: status.applied,
                });
            }
        }
        runtime::sleep(GLANCE).await;
    }
}
