//! `drain`: says whether nodes may stop now, and moves their leaderships away.

mod majorities;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use lovebird::clients::TransportError;
use lovebird::operations::OperatorError;
use lovebird::status::Health;
use lovebird::{NodeId, Operator};
use lovebird_core::ports::runtime::{self, Instant};
use serde_json::{Value, json};

use super::Cluster;
use super::groups::GroupMap;
use crate::args::Drain;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;
use majorities::{Obstacles, Survey};

/// A replica counts if it applies within this time what its group had applied at the first look. Readiness allows the same lag.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// Pause between two looks at the cluster.
const INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(cluster: &Cluster, drain: &Drain, output: &mut Output) -> Result<Answer, Failure> {
    let unknown = |error| cluster.failure("look at the nodes", error, "status");
    let first = survey(cluster).await.map_err(unknown)?;
    let nodes = select(cluster, &first, drain).await.map_err(unknown)?;
    let named = render::nodes(nodes.iter().copied());
    // A node that does not answer is probably down already.
    let addresses: Vec<String> = nodes.iter().filter_map(|node| first.addresses.get(node).cloned()).collect();
    let silent: Vec<NodeId> =
        nodes.iter().copied().filter(|node| !first.addresses.contains_key(node)).collect();

    let mut answer = if drain.undo {
        let undone = set_drained(cluster, &addresses, false).await;
        undone.map_err(|error| cluster.failure(format!("end the drain of {named}"), error, "status"))?;
        Answer { text: format!("Ended the drain of {named}."), json: json!({ "done": "undo" }) }
    } else if drain.check {
        require_majorities(cluster, &first, &nodes, output).await?;
        Answer {
            text: format!("You may stop {named} now."),
            json: json!({ "done": "check", "may_stop": true }),
        }
    } else {
        require_majorities(cluster, &first, &nodes, output).await?;
        let failed = |error| cluster.failure(format!("drain {named}"), error, "status");
        // All nodes are marked before any hands over, so that none of them takes a group from another.
        set_drained(cluster, &addresses, true).await.map_err(failed)?;
        let hand_over = async |address: &String| {
            cluster.node(address).with_timeout(cluster.timeout).hand_over_all().await
        };
        for handed_over in join_all(addresses.iter().map(hand_over)).await {
            handed_over.map_err(failed)?;
        }
        // Another operator may have drained other nodes meanwhile. Each looks again after marking, so at most one gets a yes.
        let second = survey(cluster).await.map_err(unknown)?;
        require_majorities(cluster, &second, &nodes, output).await?;
        let text = format!("Drained {named}. You may stop {named} now.");
        Answer { text, json: json!({ "done": "drain", "may_stop": true }) }
    };
    if !silent.is_empty() && !drain.check {
        // Such a node may only be paused. It would then return with its old mark, and mislead the next operator.
        let task = format!("{} {named}", if drain.undo { "end the drain of" } else { "drain" });
        let reason = format!(
            "there is no answer from {}. Repeat the command when there is, or use `drain --check` for a node that is down",
            render::nodes(silent)
        );
        return Err(cluster.failure(task, OperatorError::Refused(reason), "status"));
    }
    if !silent.is_empty() {
        answer.text += &format!("\nNo answer from {}.", render::nodes(silent.iter().copied()));
    }
    let check = cluster.command_line("status");
    answer.text += &format!("\nCheck: {check}");
    answer.json["nodes"] = json!(nodes);
    answer.json["silent"] = json!(silent);
    answer.json["check"] = check.into();
    Ok(answer)
}

async fn set_drained(cluster: &Cluster, addresses: &[String], is_drained: bool) -> Result<(), OperatorError> {
    if addresses.is_empty() {
        return Ok(());
    }
    Operator::over(&cluster.transport, addresses.to_vec()).set_drained(is_drained).await
}

/// The members that the command line names.
async fn select(
    cluster: &Cluster,
    survey: &Survey,
    drain: &Drain,
) -> Result<BTreeSet<NodeId>, OperatorError> {
    let members: BTreeSet<NodeId> = survey.members.iter().map(|member| member.id).collect();
    let Some(zone) = drain.zone.as_deref() else {
        return match drain.ids.iter().find(|node| !members.contains(*node)) {
            Some(node) => Err(OperatorError::Refused(format!("node {node} is no member"))),
            None => Ok(drain.ids.iter().copied().collect()),
        };
    };
    let zones = Operator::over(&cluster.transport, survey.addresses.values().cloned()).zones().await;
    // Such a node would count as one that stays, although it may be in the zone.
    let is_unknown =
        |node: NodeId| zones.of(node).is_none() && zones.without_zone().all(|other| other != node);
    if let Some(node) = survey.addresses.keys().copied().find(|node| is_unknown(*node)) {
        return Err(OperatorError::Unavailable(format!("node {node} has not told its zone")));
    }
    let nodes: BTreeSet<NodeId> = members.into_iter().filter(|node| zones.of(*node) == Some(zone)).collect();
    if nodes.is_empty() {
        return Err(OperatorError::Refused(format!("no member is known to be in the zone {zone:?}")));
    }
    Ok(nodes)
}

/// Asks the leader for the members, and then all members how they are. At least one of them has answered if this succeeds.
async fn survey(cluster: &Cluster) -> Result<Survey, OperatorError> {
    let leader = cluster.leader().await?;
    let recorded = leader.members.iter().map(|member| member.address.clone());
    let asked: BTreeSet<String> = recorded.chain(cluster.nodes.iter().cloned()).collect();
    let operator = Operator::over(&cluster.transport, asked);
    let (reports, drains, shortages) =
        join3(operator.reports(), operator.drained(), operator.lacking_room()).await;

    let mut addresses = BTreeMap::new();
    let mut unfit = BTreeMap::new();
    let mut denial = None;
    for (((address, report), (_, is_drained)), (_, lacks_room)) in
        reports.into_iter().zip(drains).zip(shortages)
    {
        match (report, is_drained, lacks_room) {
            (Ok(report), Ok(is_drained), Ok(lacks_room)) if report.status.cluster.id == leader.cluster.id => {
                addresses.insert(report.status.id, address);
                if is_drained {
                    unfit.insert(report.status.id, "is drained or stopping");
                } else if report.health != Health::Ready {
                    unfit.insert(report.status.id, "is not ready");
                } else if lacks_room {
                    unfit.insert(report.status.id, "has a full disk");
                }
            }
            (Err(error @ TransportError::Denied(_)), ..) => denial = Some(error.to_string()),
            _ => {}
        }
    }
    if addresses.is_empty() {
        let silence = OperatorError::Unavailable("no node answers".to_owned());
        return Err(denial.map_or(silence, OperatorError::Refused));
    }
    let running: Vec<String> = addresses.values().cloned().collect();
    let map = GroupMap::of(cluster, &running).await?;
    Ok(Survey { members: leader.members, addresses, unfit, map })
}

/// Fails, and prints the reasons, unless every group keeps a majority without `nodes`.
async fn require_majorities(
    cluster: &Cluster,
    first: &Survey,
    nodes: &BTreeSet<NodeId>,
    output: &mut Output,
) -> Result<(), Failure> {
    let task = format!("stop {} now", render::nodes(nodes.iter().copied()));
    let deadline = Instant::now() + CATCH_UP_TIME;
    let mut obstacles = first.obstacles(first, nodes);
    while !obstacles.is_empty() && Instant::now() < deadline {
        runtime::sleep(INTERVAL).await;
        let later = survey(cluster).await.map_err(|error| cluster.failure(task.as_str(), error, "status"))?;
        obstacles = later.obstacles(first, nodes);
    }
    if obstacles.is_empty() {
        return Ok(());
    }
    // A closed pipe would end the tool with the exit code 0, which a script takes for a yes.
    let _ = output.answer(&refusal(nodes, &obstacles));
    let reason = "not every group would be sure of a healthy majority".to_owned();
    Err(cluster.failure(task, OperatorError::Refused(reason), "status"))
}

fn refusal(nodes: &BTreeSet<NodeId>, obstacles: &Obstacles) -> Answer {
    let mut lines = Vec::new();
    let mut rows: Vec<Value> = Vec::new();
    for (reason, groups) in obstacles {
        lines.push(format!("{}: {reason}.", render::groups(groups)));
        rows.push(json!({ "groups": groups, "reason": reason }));
    }
    Answer { text: lines.join("\n"), json: json!({ "may_stop": false, "nodes": nodes, "obstacles": rows }) }
}
