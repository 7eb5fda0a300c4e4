//! Commands that change the members.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::NodeId;
use lovebird::operations::{CatchingUp, Change, MembershipVersion, OperatorError, Standing};
use lovebird::status::Status;
use serde_json::{Map, Value, json};

use super::Cluster;
use super::members::sending;
use crate::args::Online;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

/// If a node is silent for longer than this, the node may be down. So the progress lines show how long the node has been silent.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(2);

/// Returns the change that a command asks for, and the membership version that the command expects.
///
/// # Panics
/// Panics if the command does not change the members.
pub(super) fn requested_change(command: Online) -> (Change, Option<MembershipVersion>) {
    let (change, expect) = match command {
        Online::Add { member, learner, expect } => {
            let standing = if learner { Standing::Learner } else { Standing::Voter };
            (Change::Add { node: member.node, address: member.address, standing }, expect)
        }
        Online::Promote { node, expect } => (Change::Promote { node }, expect),
        Online::Remove { node, expect } => (Change::Remove { node }, expect),
        Online::Replace { old, member, expect } => {
            (Change::Replace { old, node: member.node, address: member.address }, expect)
        }
        Online::Move { member, expect } => {
            (Change::Move { node: member.node, address: member.address }, expect)
        }
        Online::Voters { voters, expect } => (Change::Voters { nodes: voters.into_iter().collect() }, expect),
        other => unreachable!("{other:?} changes no members"),
    };
    (change, expect.version)
}

pub(super) async fn run(
    cluster: &Cluster,
    change: Change,
    expected: Option<MembershipVersion>,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let failure = |error| cluster.failure(task(&change), error, "members");
    if let Change::Remove { node } = change {
        let leader = cluster.leader().await.map_err(failure)?;
        if let Err(refusal) = check_is_member(node, &leader) {
            // The status may be old or uncommitted. The cluster confirms it if the change leaves this version as it is.
            let version = cluster.operator.change(change.clone(), expected, |_| {}).await.map_err(failure)?;
            return match Some(version) == leader.version {
                true => Err(failure(refusal)),
                false => Ok(answer(&change, version, &cluster.command_line("members"))),
            };
        }
    }
    let on_progress = |catching_up: CatchingUp| output.progress(&progress(&catching_up));
    match cluster.operator.change(change.clone(), expected, on_progress).await {
        Ok(version) => Ok(answer(&change, version, &cluster.command_line("members"))),
        Err(error) => Err(failure(error)),
    }
}

/// Refuses to remove a node that is not a member. For such a node, the cluster would report success, although the id is probably a typing
/// error.
fn check_is_member(node: NodeId, leader: &Status) -> Result<(), OperatorError> {
    let members: BTreeSet<NodeId> = leader.members.iter().map(|member| member.id).collect();
    if members.contains(&node) {
        return Ok(());
    }
    Err(OperatorError::Refused(format!("it is not a member; the members are {}", render::nodes(members))))
}

/// Describes the change for error messages.
fn task(change: &Change) -> String {
    match change {
        Change::Voters { nodes } => format!("let {} vote", render::nodes(nodes.iter().copied())),
        change => change.to_string(),
    }
}

fn answer(change: &Change, version: MembershipVersion, check: &str) -> Answer {
    let mut json = Map::new();
    let mut put = |name: &str, value: Value| json.insert(name.to_owned(), value);
    let text = match change {
        Change::Add { node, address, standing } => {
            put("done", "add".into());
            put("node", (*node).into());
            put("address", address.as_str().into());
            put("standing", render::standing(*standing).into());
            match standing {
                Standing::Learner => format!("Node {node} is a learner now, and holds the log"),
                _ => format!("Node {node} votes now"),
            }
        }
        Change::Promote { node } => {
            put("done", "promote".into());
            put("node", (*node).into());
            format!("Node {node} votes now")
        }
        Change::Remove { node } => {
            put("done", "remove".into());
            put("node", (*node).into());
            format!("Node {node} was removed; its process stops by itself")
        }
        Change::Replace { old, node, address } => {
            put("done", "replace".into());
            put("old", (*old).into());
            put("node", (*node).into());
            put("address", address.as_str().into());
            match old == node {
                true => format!("Node {node} is a member again, with a new disk"),
                false => format!("Node {node} has replaced node {old}, which was removed"),
            }
        }
        Change::Move { node, address } => {
            put("done", "move".into());
            put("node", (*node).into());
            put("address", address.as_str().into());
            format!("Node {node} is at {address} now")
        }
        Change::Voters { nodes } => {
            put("done", "voters".into());
            put("nodes", nodes.iter().copied().collect());
            let verb = if nodes.len() == 1 { "votes" } else { "vote" };
            format!("Only {} {verb} now", render::nodes(nodes.iter().copied()))
        }
        Change::Hold { .. } | Change::Release => unreachable!("{change:?} changes no members"),
    };
    put("version", version.to_string().into());
    put("check", check.into());
    Answer { text: format!("{text} (membership {version}).\nCheck: {check}"), json: json.into() }
}

/// Describes the progress of the node for which the change waits.
fn progress(catching_up: &CatchingUp) -> Answer {
    let CatchingUp { node, following, last, remaining, groups_left } = catching_up;
    if *groups_left > 0 {
        let left = render::count((*groups_left).into(), "group");
        return Answer {
            text: format!("{left} must still move to or from node {node}"),
            json: json!({ "node": node, "groups_left": groups_left }),
        };
    }
    let behind = last.saturating_sub(following.held);
    let what = match following.snapshot {
        Some(snapshot) => format!(
            "is receiving a snapshot, {} of {} ({} %)",
            render::bytes(snapshot.sent),
            render::bytes(snapshot.length),
            render::percent(snapshot.sent, snapshot.length)
        ),
        None => format!("is {} behind", render::count(behind, "record")),
    };
    let time = remaining.map_or_else(String::new, |time| format!(", about {} to go", render::duration(time)));
    let silent = match following.silent_ms.map(Duration::from_millis) {
        Some(silent) if silent < SILENCE_THRESHOLD => String::new(),
        Some(silent) => format!(", no contact for {}", render::duration(silent)),
        None => ", no contact yet".to_owned(),
    };
    Answer {
        text: format!("node {node} {what}{time}{silent}"),
        json: json!({
            "node": node,
            "held": following.held,
            "behind": behind,
            "silent_ms": following.silent_ms,
            "snapshot": following.snapshot.map(sending),
            "remaining_ms": remaining.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        }),
    }
}

#[cfg(test)]
mod tests {
    use lovebird::status::{FollowerProgress, SnapshotProgress};

    use super::*;

    fn version() -> MembershipVersion {
        MembershipVersion { term: 3, raft_index: 17 }
    }

    #[test]
    fn every_change_has_a_text_answer() {
        let address = || "d:4".to_owned();
        let add = |standing| Change::Add { node: 4, address: address(), standing };
        let voters = |nodes: &[u64]| Change::Voters { nodes: nodes.iter().copied().collect() };
        let told = [
            (add(Standing::Voter), "Node 4 votes now"),
            (add(Standing::Learner), "Node 4 is a learner now, and holds the log"),
            (Change::Promote { node: 4 }, "Node 4 votes now"),
            (Change::Remove { node: 4 }, "Node 4 was removed; its process stops by itself"),
            (
                Change::Replace { old: 2, node: 4, address: address() },
                "Node 4 has replaced node 2, which was removed",
            ),
            (
                Change::Replace { old: 4, node: 4, address: address() },
                "Node 4 is a member again, with a new disk",
            ),
            (Change::Move { node: 4, address: address() }, "Node 4 is at d:4 now"),
            (voters(&[4]), "Only node 4 votes now"),
            (voters(&[1, 2, 4]), "Only nodes 1, 2 and 4 vote now"),
        ];
        for (change, text) in told {
            let expected = format!("{text} (membership 3.17).\nCheck: lovebird members --node a:1");
            assert_eq!(answer(&change, version(), "lovebird members --node a:1").text, expected);
        }
    }

    #[test]
    fn every_change_has_a_json_answer() {
        let json = |change| answer(&change, version(), "…").json.to_string();
        let address = || "d:4".to_owned();
        let end = r#""version":"3.17","check":"…"}"#;
        assert_eq!(
            json(Change::Add { node: 4, address: address(), standing: Standing::Learner }),
            format!(r#"{{"done":"add","node":4,"address":"d:4","standing":"learner",{end}"#)
        );
        assert_eq!(json(Change::Promote { node: 4 }), format!(r#"{{"done":"promote","node":4,{end}"#));
        assert_eq!(json(Change::Remove { node: 4 }), format!(r#"{{"done":"remove","node":4,{end}"#));
        assert_eq!(
            json(Change::Replace { old: 2, node: 4, address: address() }),
            format!(r#"{{"done":"replace","old":2,"node":4,"address":"d:4",{end}"#)
        );
        assert_eq!(
            json(Change::Move { node: 4, address: address() }),
            format!(r#"{{"done":"move","node":4,"address":"d:4",{end}"#)
        );
        assert_eq!(
            json(Change::Voters { nodes: BTreeSet::from([1, 4]) }),
            format!(r#"{{"done":"voters","nodes":[1,4],{end}"#)
        );
    }

    #[test]
    fn progress_counts_the_groups_that_must_move() {
        let following = FollowerProgress { held: 0, silent_ms: Some(9000), snapshot: None };
        let told = progress(&CatchingUp { node: 4, following, last: 0, remaining: None, groups_left: 17 });
        assert_eq!(told.text, "17 groups must still move to or from node 4");
        assert_eq!(told.json.to_string(), r#"{"node":4,"groups_left":17}"#);
    }

    #[test]
    fn progress_says_how_much_is_left() {
        let heard = |held, silent_ms, snapshot, remaining: Option<u64>| {
            let following = FollowerProgress { held, silent_ms, snapshot };
            let remaining = remaining.map(Duration::from_millis);
            progress(&CatchingUp { node: 4, following, last: 1000, remaining, groups_left: 0 })
        };
        let told = |held, snapshot, remaining| heard(held, Some(7), snapshot, remaining);
        assert_eq!(told(0, None, None).text, "node 4 is 1000 records behind");
        assert_eq!(told(999, None, Some(1500)).text, "node 4 is 1 record behind, about 1 s to go");
        assert_eq!(told(1001, None, Some(0)).text, "node 4 is 0 records behind, about 0 ms to go");
        assert_eq!(heard(999, Some(2500), None, None).text, "node 4 is 1 record behind, no contact for 2 s");
        assert_eq!(heard(0, None, None, None).text, "node 4 is 1000 records behind, no contact yet");
        let sending = SnapshotProgress { sent: 3 << 20, length: 64 << 20 };
        let sent = told(0, Some(sending), Some(125_000));
        assert_eq!(sent.text, "node 4 is receiving a snapshot, 3.0 MiB of 64.0 MiB (4 %), about 2 min to go");
        assert_eq!(
            sent.json.to_string(),
            r#"{"node":4,"held":0,"behind":1000,"silent_ms":7,"snapshot":{"sent":3145728,"length":67108864,"percent":4},"remaining_ms":125000}"#
        );
    }
}
