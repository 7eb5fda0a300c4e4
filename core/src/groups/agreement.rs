//! Compares the settings of a name that cannot change later. The cluster creates the name only when its running nodes agree on them.

use std::time::Duration;

use crate::format::identity::{NodeId, RaftId};
use crate::format::model::Model;
use crate::instance::Instance;
use crate::ports::runtime::join_all;
use crate::ports::transport::calls;

/// The number of groups and of replicas, and the model.
pub(super) type Lasting = (u32, Option<u32>, Model);

/// Asks these members. If one disagrees, raises an alarm that lasts until the next attempt.
pub(super) async fn all_agree(
    first: &Instance,
    others: &[RaftId],
    name: &str,
    own: Lasting,
    timeout: Duration,
) -> bool {
    let membership = &first.consensus.membership();
    let ask = |id: RaftId| async move {
        let (node, route) = (first.peers.endpoint_of(id, membership), first.peers.route(id));
        (id.node, first.peers.in_time(id, timeout, calls::definition(&*node, route, name.to_owned())).await)
    };
    let (telemetry, subject) = (first.replica.telemetry(), format!("settings of {name}"));
    for (node, answer) in join_all(others.iter().copied().map(ask)).await {
        match answer {
            // A program with 0 groups leaves their creation to others.
            Ok(Ok(Some(other))) if other != own && other.0 > 0 => {
                let [own, other] = [(first.identity.id.node, own), (node, other)].map(describe);
                let text = format!(
                    "{name} is not created, because {own}, and {other}. This cannot change later: restart the node that is wrong"
                );
                telemetry.raise_alarm(&subject, text, timeout * 2);
                return false;
            }
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return false,
        }
    }
    telemetry.end_alarm(&subject);
    true
}

fn describe((node, (count, replicas, model)): (NodeId, Lasting)) -> String {
    let replicas = replicas.map_or("all".to_owned(), |replicas| replicas.to_string());
    format!("node {node} wants {count} {model} groups on {replicas} of the nodes")
}
