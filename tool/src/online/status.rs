//! `status`: shows the status of each given node, and of the leader.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::clients::TransportError;
use lovebird::operations::OperatorError;
use lovebird::status::{ClusterInfo, Member, Status};
use lovebird::{NodeId, Operator};
use serde_json::{Value, json};

use super::Cluster;
use super::groups::{GroupMap, Overview};
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

/// The address of a node, and the answer: the node's status, or the reason why there is no status.
type NodeStatus = (String, Result<Status, String>);

/// A member that the leader has not heard from for this long is not asked.
const SILENCE_MAX_MS: u64 = 2000;

/// Asks the given nodes first, and then waits for a leader. The tool prints the statuses of the given nodes even if there is no leader,
/// because the user needs them most in this case.
pub(super) async fn run(cluster: &Cluster, output: &mut Output) -> Result<Answer, Failure> {
    let statuses = cluster.operator.statuses().await;
    let denial = statuses.iter().find_map(|(_, status)| match status {
        Err(error @ TransportError::Denied(_)) => Some(OperatorError::Refused(error.to_string())),
        _ => None,
    });
    let mut answers: Vec<NodeStatus> = statuses
        .into_iter()
        .map(|(address, status)| (address, status.map_err(|error| error.to_string())))
        .collect();
    if cluster.target.is_some() {
        // A sleeping group hears no log time from its leader. Group 0 shows whether the clocks are right.
        answers.iter_mut().flat_map(|(_, status)| status).for_each(|status| status.clock = None);
    }
    let failure = |error| cluster.failure("find the leader", error, "status");
    // A node that has not answered would delay each further round.
    let running: Vec<String> =
        answers.iter().filter(|(_, status)| status.is_ok()).map(|(address, _)| address.clone()).collect();
    let leader = match running.is_empty() {
        // No node answered, so nobody can name the leader.
        true => Err(denial.unwrap_or(OperatorError::Unavailable(
            "no node answers: check that they run and that the addresses are right".to_owned(),
        ))),
        false => {
            let group = cluster.target.as_ref().map_or(0, |target| target.group);
            let operator = Operator::over(&cluster.transport, running).for_group(group);
            operator.with_timeout(cluster.timeout).leader(&cluster.transport).await
        }
    };
    match leader {
        Ok(leader) => Ok(with_groups(cluster, &answers, Some(&leader)).await),
        Err(denial @ OperatorError::Refused(_)) => Err(failure(denial)),
        Err(error) => {
            output.answer(&with_groups(cluster, &answers, None).await)?;
            Err(failure(error))
        }
    }
}

/// Returns the answer. If the cluster has many groups, adds a line about them.
async fn with_groups(cluster: &Cluster, answers: &[NodeStatus], leader: Option<&Status>) -> Answer {
    let mut answer = answer(answers, leader);
    let running: Vec<String> =
        answers.iter().filter(|(_, status)| status.is_ok()).map(|(address, _)| address.clone()).collect();
    add_troubles(cluster, &running, &mut answer).await;
    add_holds(cluster, &running, &mut answer).await;
    add_drains(cluster, &running, leader, &mut answer).await;
    if let Some(leader) = leader.filter(|_| cluster.target.is_none() && !running.is_empty()) {
        add_zones(cluster, &running, leader, &mut answer).await;
    }
    if let Some(target) = &cluster.target {
        let is_asleep = !target.sleepers.is_empty();
        let state = if is_asleep { ", which is asleep" } else { "" };
        answer.text += &format!("\nThis is the group {}{state}.", target.label);
        (answer.json["group"], answer.json["asleep"]) = (target.label.as_str().into(), is_asleep.into());
    } else if !running.is_empty() {
        let (text, json) = match GroupMap::around(cluster, &running).await {
            Ok(None) => return answer,
            Ok(Some(map)) => {
                let overview = Overview::of(&map);
                let look = format!("\nLook: {}", cluster.command_line("groups"));
                let look = if overview.troubled.is_empty() { "" } else { &look };
                (format!("This is group 0. {}{look}", overview.summary), json!(overview))
            }
            Err(error) => {
                let reason = super::snapshot::reason(error);
                (format!("Nothing is known about further groups: {reason}."), json!({ "error": reason }))
            }
        };
        answer.text += &format!("\n{text}");
        answer.json["groups"] = json;
    }
    answer
}

async fn add_zones(cluster: &Cluster, running: &[String], leader: &Status, answer: &mut Answer) {
    let operator = Operator::over(&cluster.transport, running.to_vec());
    let zones = operator.zones().await;
    if zones.has_zones() {
        let directory = operator.directory().await.ok().flatten();
        super::zones::add(answer, &zones, &leader.voters(), directory.as_ref());
        let reasons =
            Operator::over(&cluster.transport, reachable(running, leader)).leaders_outside_zone().await;
        super::zones::add_leaders_outside(answer, reasons, directory.as_ref());
    }
}

/// The given nodes that run, and the members that the leader has heard from lately. A silent one would delay the answer.
fn reachable(running: &[String], leader: &Status) -> BTreeSet<String> {
    let is_heard = |member: &&Member| {
        member.following.is_none_or(|following| following.silent_ms.is_some_and(|ms| ms < SILENCE_MAX_MS))
    };
    let members = leader.members.iter().filter(is_heard).map(|member| member.address.clone());
    members.chain(running.iter().cloned()).collect()
}

/// Adds a line for each drained node, so that nobody forgets a drain.
async fn add_drains(cluster: &Cluster, running: &[String], leader: Option<&Status>, answer: &mut Answer) {
    let Some(leader) = leader.filter(|_| cluster.target.is_none() && !running.is_empty()) else { return };
    let answers = Operator::over(&cluster.transport, reachable(running, leader)).drained().await;
    let is_drained = |member: &&Member| {
        answers.iter().any(|(address, answer)| *address == member.address && matches!(answer, Ok(true)))
    };
    let nodes: BTreeSet<NodeId> = leader.members.iter().filter(is_drained).map(|member| member.id).collect();
    for node in &nodes {
        answer.text += &format!(
            "\nNode {node} is drained or stopping: a restart or `lovebird drain {node} --undo` ends that."
        );
    }
    if !nodes.is_empty() {
        answer.json["drained"] = json!(nodes);
    }
}

/// Adds a line for each trouble of each node, if the caller may see the nodes' reports.
async fn add_troubles(cluster: &Cluster, running: &[String], answer: &mut Answer) {
    if running.is_empty() {
        return;
    }
    for (address, report) in Operator::over(&cluster.transport, running.to_vec()).reports().await {
        let troubles = report.map(|report| report.troubles).unwrap_or_default();
        for trouble in &troubles {
            answer.text += &format!("\nAt {address}, {trouble}.");
        }
        if !troubles.is_empty() {
            answer.json["troubles"][&address] = troubles.into();
        }
    }
}

/// Adds a line for each node that keeps records for a backup, a feed, a retention or the history.
async fn add_holds(cluster: &Cluster, running: &[String], answer: &mut Answer) {
    if running.is_empty() {
        return;
    }
    for (address, holds) in Operator::over(&cluster.transport, running.to_vec()).holds().await {
        let holds = holds.unwrap_or_default();
        if !holds.is_empty() {
            let texts: Vec<String> =
                holds.iter().map(|(holder, bytes)| format!("{holder} ({})", render::bytes(*bytes))).collect();
            answer.text += &format!("\nAt {address}, the log is held by {}.", texts.join(", "));
            let rows = holds.iter().map(|(holder, bytes)| json!({ "holder": holder, "bytes": bytes }));
            answer.json["holds"][&address] = rows.collect();
        }
    }
}

fn answer(answers: &[NodeStatus], leader: Option<&Status>) -> Answer {
    Answer { text: text(answers, leader), json: json(answers, leader) }
}

const HEADING: [&str; 10] =
    ["address", "node", "role", "term", "leader", "committed", "applied", "snapshot", "first", "last"];

fn text(answers: &[NodeStatus], leader: Option<&Status>) -> String {
    let mut rows: Vec<Vec<String>> = answers.iter().map(row).collect();
    // Adds a row for the leader, if the leader is not one of the given nodes.
    let was_asked = |leader: &Status| {
        answers.iter().any(|(_, status)| status.as_ref().is_ok_and(|status| status.id == leader.id))
    };
    let unasked = leader.filter(|leader| !was_asked(leader));
    rows.extend(unasked.map(|leader| row(&(address(leader), Ok(leader.clone())))));
    let mut lines = vec![render::table(&HEADING, &rows), String::new()];
    lines.extend(clusters(answers, leader));
    lines.extend(wrong_clocks(answers));
    lines.push(match leader {
        Some(leader) => format!(
            "Node {} leads; membership {}: {}.",
            leader.id,
            render::or_dash(leader.version),
            standings(leader)
        ),
        None => "No leader is known.".to_owned(),
    });
    lines.join("\n")
}

fn row((address, status): &NodeStatus) -> Vec<String> {
    match status {
        Ok(status) => vec![
            address.clone(),
            status.id.to_string(),
            status.role.to_string(),
            status.term.to_string(),
            render::or_dash(status.leader),
            status.committed.to_string(),
            status.applied.to_string(),
            status.snapshot.to_string(),
            status.first.to_string(),
            status.last.to_string(),
        ],
        Err(reason) => vec![address.clone(), "-".to_owned(), reason.clone()],
    }
}

/// Returns the address at which the other nodes reach the leader.
fn address(leader: &Status) -> String {
    let own = leader.members.iter().find(|member| member.id == leader.id && member.following.is_none());
    own.map_or_else(|| "-".to_owned(), |member| member.address.clone())
}

/// Returns a line for each cluster that the nodes belong to. There is more than one line only if the user has mixed up the addresses of
/// several clusters.
fn clusters(answers: &[NodeStatus], leader: Option<&Status>) -> Vec<String> {
    let answered = answers.iter().filter_map(|(_, status)| status.as_ref().ok()).chain(leader);
    let mut clusters = BTreeMap::<String, Vec<NodeId>>::new();
    for status in answered {
        let nodes = clusters.entry(cluster(&status.cluster)).or_default();
        if !nodes.contains(&status.id) {
            nodes.push(status.id);
        }
    }
    let several = clusters.len() > 1;
    let line = |(cluster, nodes): (String, Vec<NodeId>)| match several {
        true => format!("{cluster}: {}.", render::nodes(nodes)),
        false => format!("{cluster}."),
    };
    let mut lines: Vec<String> = clusters.into_iter().map(line).collect();
    if several {
        lines.push("The nodes do not belong to one cluster: correct the addresses.".to_owned());
    }
    lines
}

/// Returns a line for each node whose clock differs from log time by a second or more.
fn wrong_clocks(answers: &[NodeStatus]) -> Vec<String> {
    let line = |status: &Status| {
        let ahead_ms = status.clock?.ahead_ms()?;
        let direction = if ahead_ms > 0 { "ahead of" } else { "behind" };
        let seconds = ahead_ms.unsigned_abs() / 1000;
        (seconds > 0).then(|| format!("The clock of node {} is {seconds} s {direction} log time.", status.id))
    };
    answers.iter().filter_map(|(_, status)| line(status.as_ref().ok()?)).collect()
}

fn cluster(info: &ClusterInfo) -> String {
    format!("Cluster {:?}, id {}, {} model", info.name, info.id, info.model)
}

fn standings(leader: &Status) -> String {
    let verb = |ids: &BTreeSet<NodeId>, verb: &str| {
        let plural = if ids.len() == 1 { "s" } else { "" };
        format!("{} {verb}{plural}", render::nodes(ids.iter().copied()))
    };
    let (voters, learners) = (leader.voters(), leader.learners());
    match learners.is_empty() {
        true => verb(&voters, "vote"),
        false => format!("{}, {}", verb(&voters, "vote"), verb(&learners, "learn")),
    }
}

fn json(answers: &[NodeStatus], leader: Option<&Status>) -> Value {
    let node = |(address, status): &NodeStatus| match status {
        Ok(status) => json!({ "asked": address, "status": status_json(status) }),
        Err(reason) => json!({ "asked": address, "error": reason }),
    };
    json!({
        "nodes": answers.iter().map(node).collect::<Vec<_>>(),
        "leader": leader.map(status_json),
    })
}

fn status_json(status: &Status) -> Value {
    json!({
        "node": status.id,
        "role": status.role.to_string(),
        "term": status.term,
        "leader": status.leader,
        "committed": status.committed,
        "applied": status.applied,
        "snapshot": status.snapshot,
        "first": status.first,
        "last": status.last,
        "cluster": {
            "id": status.cluster.id.to_string(),
            "name": status.cluster.name,
            "initial_members": status.cluster.initial_members,
            "model": status.cluster.model.to_string(),
        },
        "version": status.version.map(|version| version.to_string()),
        "voters": status.voters(),
        "learners": status.learners(),
        "changing": status.is_joint(),
        "clock_ahead_ms": status.clock.and_then(|clock| clock.ahead_ms()),
    })
}

#[cfg(test)]
mod tests {
    use super::super::members::tests::leader;
    use lovebird::status::{ClockReading, Role};

    use super::*;

    fn follower() -> Status {
        let mut status = Status { id: 3, role: Role::Follower, committed: 999, applied: 998, ..leader() };
        status.members.iter_mut().for_each(|member| member.following = None);
        status
    }

    #[test]
    fn wrong_clock_is_reported() {
        let mut status = follower();
        status.clock = Some(ClockReading { wall_ns: 0, log_time_ns: Some(3_600_000_000_000) });
        let told = wrong_clocks(&[silent(), (String::new(), Ok(leader())), (String::new(), Ok(status))]);
        assert_eq!(told, ["The clock of node 3 is 3600 s behind log time."]);
    }

    fn silent() -> NodeStatus {
        let reason = "cannot reach 127.0.0.1:7001: it is off";
        ("127.0.0.1:7001".to_owned(), Err(reason.to_owned()))
    }

    #[test]
    fn status_as_text() {
        let answers = [silent(), ("127.0.0.1:7003".to_owned(), Ok(follower()))];
        let expected = "\
address         node  role      term  leader  committed  applied  snapshot  first  last
127.0.0.1:7001  -     cannot reach 127.0.0.1:7001: it is off
127.0.0.1:7003  3     follower  3     2       999        998      900       801    1002
127.0.0.1:7002  2     leader    3     2       1000       1000     900       801    1002

Cluster \"test\", id 0123456789abcdef, state-machine model.
Node 2 leads; membership 3.17: nodes 1, 2 and 3 vote, node 4 learns.";
        assert_eq!(text(&answers, Some(&leader())), expected);
    }

    #[test]
    fn status_without_a_leader() {
        let expected = "\
address         node  role  term  leader  committed  applied  snapshot  first  last
127.0.0.1:7001  -     cannot reach 127.0.0.1:7001: it is off

No leader is known.";
        assert_eq!(text(&[silent()], None), expected);
        assert_eq!(
            json(&[silent()], None).to_string(),
            r#"{"nodes":[{"asked":"127.0.0.1:7001","error":"cannot reach 127.0.0.1:7001: it is off"}],"leader":null}"#
        );
    }

    #[test]
    fn nodes_of_two_clusters_are_told_apart() {
        let mut other = follower();
        other.cluster.name = "other".to_owned();
        let answers = [("127.0.0.1:7002".to_owned(), Ok(leader())), ("127.0.0.1:7003".to_owned(), Ok(other))];
        let expected = [
            "Cluster \"other\", id 0123456789abcdef, state-machine model: node 3.",
            "Cluster \"test\", id 0123456789abcdef, state-machine model: node 2.",
            "The nodes do not belong to one cluster: correct the addresses.",
        ];
        assert_eq!(clusters(&answers, Some(&leader())), expected);
    }

    #[test]
    fn status_as_json() {
        assert_eq!(
            json(&[("127.0.0.1:7002".to_owned(), Ok(leader()))], None)["nodes"][0].to_string(),
            r#"{"asked":"127.0.0.1:7002","status":{"node":2,"role":"leader","term":3,"leader":2,"committed":1000,"applied":1000,"snapshot":900,"first":801,"last":1002,"cluster":{"id":"0123456789abcdef","name":"test","initial_members":[1,2,3],"model":"state-machine"},"version":"3.17","voters":[1,2,3],"learners":[4],"changing":false,"clock_ahead_ms":-2}}"#
        );
    }
}
