//! `members`: lists the members and their replication progress, as the leader sees them.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::NodeId;
use lovebird::status::{FollowerProgress, Member, SnapshotProgress, Status};
use serde_json::{Value, json};

use super::Cluster;
use crate::failure::Failure;
use crate::output::Answer;
use crate::render;

pub(super) async fn run(cluster: &Cluster) -> Result<Answer, Failure> {
    match cluster.leader().await {
        Ok(leader) => Ok(answer(&leader, cluster.target.as_ref().map(|target| &target.sleepers))),
        Err(error) => Err(cluster.failure("find the leader", error, "status")),
    }
}

/// `sleepers` is given for a further group. These nodes are silent only because the group sleeps.
fn answer(leader: &Status, sleepers: Option<&BTreeSet<NodeId>>) -> Answer {
    let mut json = json(leader);
    if let Some(sleepers) = sleepers {
        for (at, member) in leader.members.iter().enumerate() {
            json["members"][at]["asleep"] = sleepers.contains(&member.id).into();
        }
    }
    Answer { text: text(leader, sleepers.unwrap_or(&BTreeSet::new())), json }
}

const HEADING: [&str; 7] = ["node", "incarnation", "standing", "address", "behind", "silent", "snapshot"];

fn text(leader: &Status, sleepers: &BTreeSet<NodeId>) -> String {
    let rows: Vec<Vec<String>> = leader.members.iter().map(|member| row(member, leader, sleepers)).collect();
    let version = render::or_dash(leader.version);
    let changing =
        if leader.is_joint() { "The voters are changing." } else { "The voters are not changing." };
    format!("{}\n\nMembership {version}. {changing}", render::table(&HEADING, &rows))
}

fn row(member: &Member, leader: &Status, sleepers: &BTreeSet<NodeId>) -> Vec<String> {
    let standing = render::standing(member.standing);
    let leads = if leads(member, leader) { ", leads" } else { "" };
    let following = member.following.as_ref();
    let silent = |following: &FollowerProgress| match following.silent_ms {
        _ if sleepers.contains(&member.id) => "asleep".to_owned(),
        Some(silent) => render::duration(Duration::from_millis(silent)),
        None => "never heard".to_owned(),
    };
    let percent = |sending: SnapshotProgress| format!("{} %", render::percent(sending.sent, sending.length));
    vec![
        member.id.to_string(),
        format!("{:x}", member.incarnation),
        format!("{standing}{leads}"),
        member.address.clone(),
        render::or_dash(following.map(|following| behind(following, leader))),
        render::or_dash(following.map(silent)),
        render::or_dash(following.and_then(|following| following.snapshot).map(percent)),
    ]
}

/// True if this member is the leader. While the leader's disk is being replaced, two members have the leader's node id: the leader and its
/// old incarnation. Of these two, only the leader has no replication progress.
fn leads(member: &Member, leader: &Status) -> bool {
    leader.leader == Some(member.id) && member.following.is_none()
}

fn behind(following: &FollowerProgress, leader: &Status) -> u64 {
    leader.last.saturating_sub(following.held)
}

fn json(leader: &Status) -> Value {
    json!({
        "version": leader.version.map(|version| version.to_string()),
        "changing": leader.is_joint(),
        "leader": leader.leader,
        "term": leader.term,
        "members": leader.members.iter().map(|member| member_json(member, leader)).collect::<Vec<_>>(),
    })
}

fn member_json(member: &Member, leader: &Status) -> Value {
    let following = member.following.as_ref();
    json!({
        "node": member.id,
        "incarnation": format!("{:x}", member.incarnation),
        "standing": render::standing(member.standing),
        "leads": leads(member, leader),
        "address": member.address,
        "held": following.map(|following| following.held),
        "behind": following.map(|following| behind(following, leader)),
        "silent_ms": following.and_then(|following| following.silent_ms),
        "snapshot": following.and_then(|following| following.snapshot).map(sending),
    })
}

/// Progress of a snapshot transfer, as JSON.
pub(super) fn sending(sending: SnapshotProgress) -> Value {
    json!({
        "sent": sending.sent,
        "length": sending.length,
        "percent": render::percent(sending.sent, sending.length),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use lovebird::operations::{MembershipVersion, Standing};
    use lovebird::services::Model;
    use lovebird::status::{ClockReading, ClusterInfo, Role};
    use lovebird_core::format::identity::ClusterId;
    use lovebird_core::format::versions::Versions;

    use super::*;

    fn member(id: u64, standing: Standing, following: Option<FollowerProgress>) -> Member {
        Member { id, incarnation: 0xa0 + id, address: format!("127.0.0.1:700{id}"), standing, following }
    }

    /// Status of leader 2: node 1 is down, node 3 follows, and node 4 is receiving a snapshot.
    pub(in crate::online) fn leader() -> Status {
        let following = |held, silent_ms, snapshot| Some(FollowerProgress { held, silent_ms, snapshot });
        let snapshot = Some(SnapshotProgress { sent: 10, length: 40 });
        Status {
            history: None,
            id: 2,
            role: Role::Leader,
            term: 3,
            leader: Some(2),
            committed: 1000,
            applied: 1000,
            snapshot: 900,
            first: 801,
            last: 1002,
            members: vec![
                member(1, Standing::Voter, following(990, Some(61_500), None)),
                member(2, Standing::Voter, None),
                member(3, Standing::Voter, following(1002, Some(45), None)),
                member(4, Standing::Learner, following(0, None, snapshot)),
            ],
            version: Some(MembershipVersion { term: 3, raft_index: 17 }),
            cluster: ClusterInfo {
                id: ClusterId(0x0123_4567_89ab_cdef),
                key: 7,
                name: "test".to_owned(),
                initial_members: BTreeSet::from([1, 2, 3]),
                model: Model::StateMachine,
            },
            versions: Versions::default(),
            supported: None,
            hold: None,
            clock: Some(ClockReading { wall_ns: 7_000_000, log_time_ns: Some(9_000_000) }),
        }
    }

    #[test]
    fn members_as_text() {
        let expected = "\
node  incarnation  standing      address         behind  silent       snapshot
1     a1           voter         127.0.0.1:7001  12      61 s         -
2     a2           voter, leads  127.0.0.1:7002  -       -            -
3     a3           voter         127.0.0.1:7003  0       45 ms        -
4     a4           learner       127.0.0.1:7004  1002    never heard  25 %

Membership 3.17. The voters are not changing.";
        assert_eq!(text(&leader(), &BTreeSet::new()), expected);
        assert_eq!(text(&leader(), &BTreeSet::from([2, 3])), expected.replace("45 ms ", "asleep"));
        let mut changing = leader();
        changing.members[3].standing = Standing::Joining;
        assert!(text(&changing, &BTreeSet::new()).ends_with("Membership 3.17. The voters are changing."));
    }

    #[test]
    fn members_as_json() {
        let json = json(&leader());
        let expected = [
            r#"{"node":1,"incarnation":"a1","standing":"voter","leads":false,"address":"127.0.0.1:7001","held":990,"behind":12,"silent_ms":61500,"snapshot":null}"#,
            r#"{"node":2,"incarnation":"a2","standing":"voter","leads":true,"address":"127.0.0.1:7002","held":null,"behind":null,"silent_ms":null,"snapshot":null}"#,
            r#"{"node":3,"incarnation":"a3","standing":"voter","leads":false,"address":"127.0.0.1:7003","held":1002,"behind":0,"silent_ms":45,"snapshot":null}"#,
            r#"{"node":4,"incarnation":"a4","standing":"learner","leads":false,"address":"127.0.0.1:7004","held":0,"behind":1002,"silent_ms":null,"snapshot":{"sent":10,"length":40,"percent":25}}"#,
        ];
        let expected = format!(
            r#"{{"version":"3.17","changing":false,"leader":2,"term":3,"members":[{}]}}"#,
            expected.join(",")
        );
        assert_eq!(json.to_string(), expected);
    }
}
