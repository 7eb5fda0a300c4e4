//! `history`: shows how much history each node keeps, and which records the registered subscribers still need.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use lovebird::operations::OperatorError;
use lovebird::status::Status;
use lovebird::{NodeId, Operator};
use lovebird_core::ports::transport::{HistoryReply, Question};
use serde_json::{Value, json};

use super::Cluster;
use crate::failure::Failure;
use crate::output::Answer;
use crate::render;

/// The nodes that hold the target group, or group 0.
pub(super) struct Holders {
    /// Each node that has answered, with an operator that asks only this node.
    pub(super) running: BTreeMap<NodeId, (Status, Operator)>,
    /// The members that have not answered.
    pub(super) silent: BTreeSet<NodeId>,
}

impl Holders {
    /// Asks the given nodes, and then the other members that they know.
    pub(super) async fn find(cluster: &Cluster, task: &str) -> Result<Holders, Failure> {
        let mut next: BTreeSet<String> = cluster.node_operators().map(|(node, _)| node.clone()).collect();
        let (mut asked, mut running, mut reasons) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
        while !next.is_empty() {
            let ask = |address: &String| {
                let node = cluster.node(address).with_timeout(cluster.timeout);
                async move { (node.statuses().await.remove(0).1, node) }
            };
            for (status, node) in join_all(next.iter().map(ask)).await {
                match status {
                    Ok(status) => _ = running.entry(status.id).or_insert((status, node)),
                    Err(error) => reasons.push(error.to_string()),
                }
            }
            asked.append(&mut next);
            let members = running.values().flat_map(|(status, _)| &status.members);
            let others = members.filter(|member| !running.contains_key(&member.id));
            next = others.map(|member| member.address.clone()).collect();
            next.retain(|address| !address.is_empty() && !asked.contains(address));
        }
        if running.is_empty() {
            return Err(cluster.failure(task, super::snapshot::all_failed(&reasons), "status"));
        }
        let members = running.values().flat_map(|(status, _)| &status.members).map(|member| member.id);
        Ok(Holders { silent: members.filter(|id| !running.contains_key(id)).collect(), running })
    }
}

pub(super) async fn run(cluster: &Cluster, forget: Option<&str>) -> Result<Answer, Failure> {
    if let Some(name) = forget {
        let failed = |error| cluster.failure(format!("forget the subscriber {name}"), error, "history");
        cluster.operator.unregister(name).await.map_err(failed)?;
    }
    let task = "show the history";
    let Holders { running, silent } = Holders::find(cluster, task).await?;
    // The nodes get their reports at different times. The lowest place is the one that causes warnings.
    let mut subscribers: BTreeMap<String, u64> = BTreeMap::new();
    for (_, node) in running.values().filter(|(status, _)| status.history.is_some()) {
        for (name, next) in
            subscribers_of(node).await.map_err(|error| cluster.failure(task, error, "status"))?
        {
            subscribers.entry(name).and_modify(|known| *known = next.min(*known)).or_insert(next);
        }
    }
    let statuses: Vec<&Status> = running.values().map(|(status, _)| status).collect();
    Ok(answer(&statuses, &silent, &subscribers))
}

async fn subscribers_of(node: &Operator) -> Result<Vec<(String, u64)>, OperatorError> {
    match node.history(Question::Subscribers, &|_| {}).await? {
        HistoryReply::Subscribers(subscribers) => Ok(subscribers),
        _ => Err(unfit()),
    }
}

pub(super) fn unfit() -> OperatorError {
    OperatorError::Refused("the node has answered another question".to_owned())
}

fn answer(statuses: &[&Status], silent: &BTreeSet<NodeId>, subscribers: &BTreeMap<String, u64>) -> Answer {
    let row = |status: &&Status| {
        let kept = status.history;
        vec![
            status.id.to_string(),
            render::or_dash(kept.map(|kept| kept.first)),
            status.applied.to_string(),
            render::or_dash(kept.map(|kept| kept.snapshots)),
            render::or_dash(kept.map(|kept| render::bytes(kept.bytes))),
        ]
    };
    let rows: Vec<_> = statuses.iter().map(row).collect();
    let mut text = render::table(&["node", "first state", "last state", "snapshots", "size"], &rows);
    if !silent.is_empty() {
        text += &format!("\n\nNo answer from {}.", render::nodes(silent.iter().copied()));
    }
    let last = statuses.iter().map(|status| status.applied).max().unwrap_or(0);
    let behind = |next: &u64| (last + 1).saturating_sub(*next);
    let rows: Vec<_> = subscribers
        .iter()
        .map(|(name, next)| vec![name.clone(), next.to_string(), behind(next).to_string()])
        .collect();
    text += &match rows.is_empty() {
        true => "\n\nNo subscriber is registered.".to_owned(),
        false => format!("\n\n{}", render::table(&["subscriber", "next record", "behind"], &rows)),
    };
    let node = |status: &&Status| {
        let kept = status.history;
        json!({
            "node": status.id,
            "first": kept.map(|kept| kept.first),
            "last": status.applied,
            "snapshots": kept.map(|kept| kept.snapshots),
            "bytes": kept.map(|kept| kept.bytes),
        })
    };
    let subscribers = subscribers.iter().map(|(name, next)| json!({ "name": name, "next": next }));
    let (nodes, subscribers): (Value, Value) = (statuses.iter().map(node).collect(), subscribers.collect());
    Answer { text, json: json!({ "nodes": nodes, "silent": silent, "subscribers": subscribers }) }
}
