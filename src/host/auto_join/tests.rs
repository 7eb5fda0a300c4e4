//! The decisions of an empty node.

use lovebird_core::format::identity::{ClusterId, NodeId, RaftId};
use lovebird_core::ports::transport::{Change, ClusterInfo, Standing};
use lovebird_core::service::Model;

use super::plan::{EmptyNode, Obstacle, Plan, next_change};
use super::survey::Answer;

const INITIAL: [NodeId; 3] = [1, 2, 3];

fn empty(id: NodeId) -> EmptyNode {
    EmptyNode { id, initial_members: INITIAL.into(), disk: None, is_init_requested: false }
}

fn after_init(id: NodeId) -> EmptyNode {
    EmptyNode { is_init_requested: true, ..empty(id) }
}

fn answer(node: NodeId, voters: &[NodeId]) -> Answer {
    let cluster = ClusterInfo {
        id: ClusterId::of("seats", &INITIAL.into()),
        key: 0,
        name: "seats".to_owned(),
        initial_members: INITIAL.into(),
        model: Model::StateMachine,
    };
    let members = voters.iter().map(|voter| (RaftId::from(*voter), Standing::Voter)).collect();
    Answer { node, address: String::new(), cluster, members, leads: false }
}

fn restored(node: NodeId) -> Answer {
    let mut restored = Answer { leads: true, ..answer(node, &[node]) };
    restored.cluster.id = ClusterId(node);
    restored
}

#[test]
fn only_init_on_the_first_node_begins_a_cluster() {
    let waits = Plan::Wait(Obstacle::NoCluster);
    assert_eq!(empty(1).plan(&[answer(2, &[]), answer(3, &[])]), waits);
    assert_eq!(EmptyNode { initial_members: [1].into(), ..empty(1) }.plan(&[]), waits);
    assert_eq!(after_init(2).plan(&[answer(3, &[])]), waits);
    assert_eq!(after_init(1).plan(&[]), Plan::Form);
    assert_eq!(empty(2).plan(&[answer(1, &[])]), Plan::Form);
}

#[test]
fn a_first_node_that_joins_is_not_taken_for_a_founder() {
    let mut joining = answer(1, &[]);
    joining.cluster.key = 7;
    assert_eq!(empty(2).plan(&[joining]), Plan::Wait(Obstacle::NoCluster));
}

#[test]
fn data_on_any_node_overrules_init() {
    assert_eq!(after_init(1).plan(&[restored(5)]), Plan::Join(&restored(5)));
    assert_eq!(after_init(1).plan(&[answer(5, &[1, 2, 3, 4, 5])]), Plan::Wait(Obstacle::NoLeader(5)));
}

#[test]
fn a_node_ignores_a_forgotten_disk_but_does_not_choose_between_two_leaders() {
    assert_eq!(empty(2).plan(&[answer(1, &INITIAL), restored(3)]), Plan::Join(&restored(3)));
    assert_eq!(empty(2).plan(&[restored(1), restored(3)]), Plan::Wait(Obstacle::TwoClusters(1, 3)));
}

#[test]
fn a_member_that_has_no_entry_yet_returns_for_the_first_election() {
    let founder = [answer(1, &INITIAL)];
    let on = |disk| EmptyNode { disk: Some(disk), ..empty(2) };
    assert_eq!(on(RaftId::from(2)).plan(&founder), Plan::Join(&founder[0]));
    assert_eq!(on(RaftId::new(2, 9)).plan(&founder), Plan::Wait(Obstacle::NoLeader(1)));
}

#[test]
fn a_new_disk_replaces_a_lost_learner_and_then_asks_for_a_vote() {
    let disk = RaftId::new(2, 9);
    let next = |member, standing| {
        let mut leader = restored(1);
        leader.members.insert(member, standing);
        next_change(disk, String::new(), &leader)
    };
    assert!(matches!(
        next(RaftId::from(2), Standing::Learner),
        Some(Change::Replace { old: 2, node: 2, .. })
    ));
    assert!(matches!(next(disk, Standing::Learner), Some(Change::Add { standing: Standing::Voter, .. })));
    assert_eq!(next(disk, Standing::Voter), None);
}
