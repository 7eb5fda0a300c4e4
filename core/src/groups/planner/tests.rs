//! Runs the planner and the directory's rules together, without nodes.

use proptest::prelude::*;

use super::*;
use crate::format::directory::{ClusterNode, GroupLimits, Intent};
use crate::format::identity::ClusterId;
use crate::format::versions::Versions;
use crate::groups::directory::{Command, Settled, changed};
use crate::service::Model;

/// A directory whose groups follow every move at once.
#[derive(Default)]
struct World {
    directory: Directory,
    down: BTreeSet<NodeId>,
    stopped: BTreeSet<(NodeId, GroupId)>,
    zones: BTreeMap<NodeId, String>,
    leaders: Leaders,
    /// Number of replicas that have moved.
    moved: usize,
}

impl World {
    fn with_nodes(count: u64) -> World {
        let mut world = World::default();
        world.set_disks((1..=count).map(|node| RaftId::new(node, node)));
        world
    }

    fn apply(&mut self, command: Command) {
        self.directory = changed(&self.directory, command).unwrap();
    }

    fn set_disks(&mut self, disks: impl IntoIterator<Item = RaftId>) {
        let node = |disk| ClusterNode { disk, address: String::new(), votes: true, intent: None };
        self.apply(Command::Members {
            version: (1, self.directory.index),
            nodes: disks.into_iter().map(node).collect(),
        });
    }

    fn intend(&mut self, node: NodeId, intent: Option<Intent>) {
        self.apply(Command::Intend {
            members_version: self.directory.members_version.unwrap(),
            intents: [(node, intent)].into(),
            is_exclusive: false,
        });
    }

    fn up(&self) -> Availability {
        let nodes = self.directory.nodes.keys().copied().filter(|node| !self.down.contains(node)).collect();
        Availability {
            nodes,
            stopped: self.stopped.clone(),
            zones: self.zones.clone(),
            leaders: self.leaders.clone(),
        }
    }

    fn create(&mut self, count: u32, replicas: Option<u32>) {
        let first = 2 + self.directory.placements.len() as u32;
        let choices = Planner::new(&self.directory, &self.up()).place(first, count, replicas);
        let (name, machine, limits) = (format!("name-{first}"), String::new(), GroupLimits::default());
        self.apply(Command::Create { name, machine, model: Model::StateMachine, replicas, limits, choices });
        self.settle();
    }

    fn settle(&mut self) {
        let report = |group| Settled {
            group,
            version: self.directory.placements[&group].version,
            versions: Versions::default(),
        };
        self.apply(Command::Settle(self.directory.unsettled().map(report).collect()));
    }

    fn step(&mut self, rebalance: Option<u32>) -> bool {
        let moves = Planner::new(&self.directory, &self.up()).next_moves(rebalance);
        let has_moves = !moves.is_empty();
        self.apply(Command::Move(moves));
        has_moves
    }

    fn run(&mut self, rebalance: Option<u32>) {
        for _ in 0..10_000 {
            let needs_repair = !Planner::new(&self.directory, &self.up()).next_moves(None).is_empty();
            if !self.step(rebalance) {
                return;
            }
            let moving = self.directory.unsettled().count();
            let moving_max = if needs_repair {
                MOVES_AT_ONCE as usize + self.directory.names.len() - 1
            } else {
                rebalance.unwrap() as usize
            };
            assert!(moving <= moving_max, "{moving} groups move at once");
            self.moved += moving;
            self.settle();
        }
        panic!("the groups never come to rest");
    }

    /// The lowest and the highest number on any node.
    fn spread(&self, name: Option<&Name>, counts: fn(&Placement, NodeId) -> bool) -> (usize, usize) {
        let of_name = || groups(&self.directory).filter(move |(of, ..)| name.is_none_or(|name| name == *of));
        let loads = || {
            self.directory
                .nodes
                .keys()
                .map(|node| of_name().filter(|(.., placement)| counts(placement, *node)).count())
        };
        (loads().min().unwrap(), loads().max().unwrap())
    }
}

fn holds(placement: &Placement, node: NodeId) -> bool {
    placement.voting_nodes().contains(&node)
}

fn leads(placement: &Placement, node: NodeId) -> bool {
    placement.leader == node
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_rebalance_ends_with_an_even_spread_of_each_name(
        names in prop::collection::vec((1..40_u32, prop::option::of(1..4_u32)), 1..4),
        before in 3..6_u64,
        added in 0..4_u64,
    ) {
        let mut world = World::with_nodes(before);
        names.iter().for_each(|(count, replicas)| world.create(*count, *replicas));
        world.set_disks((1..=before + added).map(|node| RaftId::new(node, node)));
        world.run(Some(3));
        for name in world.directory.names.values() {
            let (replicas, leaders) = (world.spread(Some(name), holds), world.spread(Some(name), leads));
            prop_assert!(replicas.1 - replicas.0 <= 1, "{replicas:?}");
            // Two nodes may have no group in common. A leader then cannot move between them.
            prop_assert!(leaders.1 - leaders.0 <= if name.replicas.is_none() { 1 } else { 3 }, "{leaders:?}");
        }
    }
}

#[test]
fn a_fourth_node_gets_a_quarter_with_the_fewest_moves() {
    let mut world = World::with_nodes(3);
    world.create(64, Some(3));
    world.set_disks((1..=4).map(|node| RaftId::new(node, node)));
    world.run(None);
    assert_eq!(world.moved, 0, "nothing moves without a rebalance");
    world.run(Some(4));
    assert_eq!((world.moved, world.spread(None, holds), world.spread(None, leads)), (48, (48, 48), (16, 16)));
}

#[test]
fn names_with_one_group_are_spread_together() {
    let mut world = World::with_nodes(1);
    (0..12).for_each(|_| world.create(1, Some(1)));
    world.set_disks((1..=4).map(|node| RaftId::new(node, node)));
    world.run(Some(2));
    assert_eq!(world.spread(None, holds), (3, 3));
}

#[test]
fn a_group_that_comes_back_to_a_disk_is_a_new_member() {
    let mut world = World::with_nodes(3);
    world.create(1, None);
    let on_third = |world: &World| world.directory.placements[&2].replica_on(RaftId::new(3, 3));
    let first = on_third(&world).unwrap();
    world.intend(3, Some(Intent::Leave));
    world.step(None);
    assert_eq!(on_third(&world), Some(first), "the node keeps its replica until the move is settled");
    world.settle();
    assert_eq!(on_third(&world), None);
    world.intend(3, None);
    world.run(None);
    assert_ne!(on_third(&world).unwrap(), first);
}

#[test]
fn a_late_report_or_a_late_move_changes_nothing() {
    let mut world = World::with_nodes(3);
    world.create(1, None);
    let version = world.directory.placements[&2].version;
    world.intend(3, Some(Intent::Leave));
    world.step(None);
    let moving = world.directory.placements.clone();
    world.apply(Command::Settle(vec![Settled { group: 2, version, versions: Versions::default() }]));
    let to = Choice { voters: [1].into(), learners: [].into(), leader: 1 };
    world.apply(Command::Move(vec![Move { group: 2, version, to }]));
    assert_eq!(world.directory.placements, moving);
}

#[test]
fn a_lost_disk_is_repaired_on_the_same_node_when_that_node_answers() {
    let mut world = World::with_nodes(5);
    world.create(20, Some(3));
    let new_disk = RaftId::new(2, 77);
    world.set_disks([1, 3, 4, 5].map(|node| RaftId::new(node, node)).into_iter().chain([new_disk]));
    world.run(None);
    assert_eq!((world.moved, world.spread(None, holds)), (12, (12, 12)));
    assert_eq!(
        world
            .directory
            .placements
            .values()
            .filter(|placement| placement.replica_on(new_disk).is_some())
            .count(),
        12
    );
}

#[test]
fn no_group_moves_to_or_from_a_node_that_is_down_in_a_rebalance() {
    let mut world = World::with_nodes(3);
    world.create(12, Some(3));
    world.set_disks((1..=5).map(|node| RaftId::new(node, node)));
    world.down = [1, 5].into();
    world.run(Some(4));
    let held = |node| world.directory.placements.values().filter(|placement| holds(placement, node)).count();
    assert_eq!([1, 2, 3, 4, 5].map(held), [12, 8, 8, 8, 0]);
}

#[test]
fn a_rescued_node_keeps_its_groups_and_the_others_are_lost() {
    let mut world = World::with_nodes(3);
    world.create(3, Some(1));
    let own = world.directory.placements[&2].replica_on(RaftId::new(1, 1)).unwrap();
    world.apply(Command::Adopt {
        cluster: ClusterId(9),
        node: 1,
        replicas: [(2, own.incarnation)].into(),
        index_min: 100,
    });
    world.set_disks([RaftId::new(1, 1)]);
    world.run(Some(1));
    let voters: Vec<_> =
        world.directory.placements.values().map(|placement| placement.voters.clone()).collect();
    assert_eq!(voters, [[own].into(), [].into(), [].into()]);
    assert!(world.directory.index > 100);
}

#[test]
fn groups_that_have_stopped_do_not_hold_up_the_repair_of_others() {
    let mut world = World::with_nodes(3);
    world.create(20, Some(3));
    world.set_disks((1..=4).map(|node| RaftId::new(node, node)));
    world.intend(3, Some(Intent::Leave));
    world.step(None);
    let first: Vec<GroupId> = world.directory.unsettled().collect();
    assert!(!world.step(None), "all moves are taken");
    world.stopped = first.iter().flat_map(|group| [(1, *group), (2, *group)]).collect();
    world.step(None);
    assert_eq!(world.directory.unsettled().count(), 2 * MOVES_AT_ONCE as usize);
}

#[test]
fn stuck_moves_of_one_name_do_not_hold_up_the_repair_of_another() {
    let mut world = World::with_nodes(3);
    world.create(20, None);
    world.create(4, None);
    world.set_disks([RaftId::new(1, 1), RaftId::new(2, 2), RaftId::new(3, 33)]);
    world.step(Some(1));
    let moving =
        |name: &Name| world.directory.unsettled().filter(|group| name.groups().contains(group)).count();
    assert_eq!(world.directory.names.values().map(moving).collect::<Vec<_>>(), [MOVES_AT_ONCE as usize, 1]);
}

impl World {
    /// Each letter is the zone of one node.
    fn set_zones(&mut self, letters: &str) {
        self.zones = (1..).zip(letters.chars().map(String::from)).collect();
    }

    /// The most voters that any group has in one zone.
    fn most_in_a_zone(&self) -> usize {
        let in_zone = |placement: &Placement, zone: &String| {
            placement.voting_nodes().iter().filter(|node| self.zones[node] == *zone).count()
        };
        let placements = self.directory.placements.values();
        placements.flat_map(|it| self.zones.values().map(move |zone| in_zone(it, zone))).max().unwrap()
    }
}

#[test]
fn six_nodes_in_three_zones_hold_one_replica_in_each_zone_and_equal_shares() {
    let mut world = World::with_nodes(6);
    world.set_zones("aabbcc");
    world.create(16, Some(3));
    assert_eq!((world.most_in_a_zone(), world.spread(None, holds)), (1, (8, 8)));
}

#[test]
fn groups_spread_when_their_nodes_get_zones() {
    let mut world = World::with_nodes(6);
    world.create(16, Some(3));
    world.set_zones("aabbcc");
    assert_eq!(world.most_in_a_zone(), 2);
    world.run(None);
    assert_eq!(world.most_in_a_zone(), 1);
}

#[test]
fn a_dead_zone_starts_no_move_even_if_its_name_is_forgotten() {
    let mut world = World::with_nodes(8);
    world.set_zones("aabbccdd");
    world.create(16, Some(3));
    world.down = [1, 2].into();
    assert!(!world.step(None));
    world.zones.retain(|_, zone| zone != "a");
    assert!(!world.step(None));
}

#[test]
fn the_groups_of_a_node_that_leaves_stay_in_its_zone() {
    let mut world = World::with_nodes(6);
    world.set_zones("aabbcc");
    world.create(16, Some(3));
    world.intend(1, Some(Intent::Leave));
    world.run(None);
    assert_eq!((world.most_in_a_zone(), world.spread(None, holds)), (1, (0, 16)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_rebalance_keeps_the_zones_apart_and_evens_out_each_of_them(
        added in "[abcd]{0,5}",
        count in 1..40_u32,
    ) {
        let mut world = World::with_nodes(3);
        world.set_zones(&format!("abc{added}"));
        world.create(count, Some(3));
        world.set_disks((1..=3 + added.len() as u64).map(|node| RaftId::new(node, node)));
        world.run(Some(3));
        prop_assert_eq!(world.most_in_a_zone(), 1);
        let load = |node: &NodeId| world.directory.placements.values().filter(|it| holds(it, *node)).count();
        for (one, other) in world.zones.iter().flat_map(|one| world.zones.iter().map(move |other| (one, other))) {
            prop_assert!(one.1 != other.1 || load(one.0) <= load(other.0) + 1);
        }
    }
}

/// Six nodes in three zones, with twelve groups.
fn zoned_world(replicas: Option<u32>) -> World {
    let mut world = World::with_nodes(6);
    world.zones = (1..=6).map(|node| (node, format!("zone-{}", (node - 1) / 2))).collect();
    world.create(12, replicas);
    world
}

fn preferring(nodes: [NodeId; 2], chosen: &[(NodeId, GroupId)]) -> Leaders {
    let chosen = chosen.iter().copied().collect();
    Leaders::In(PreferredZone { nodes: nodes.into(), chosen, ..PreferredZone::default() })
}

/// The number of groups that each of the six nodes should lead.
fn led_counts(world: &World) -> [usize; 6] {
    [1, 2, 3, 4, 5, 6].map(|node| world.directory.placements.values().filter(|at| at.leader == node).count())
}

#[test]
fn leaders_spread_within_the_preferred_zone_and_no_replica_moves() {
    for (replicas, rebalance, expected) in [
        (None, None, [0, 0, 6, 6, 0, 0]),
        (None, Some(4), [0, 0, 6, 6, 0, 0]),
        (Some(3), None, [0, 0, 6, 6, 0, 0]),
        (Some(3), Some(4), [0, 0, 6, 6, 0, 0]),
        (Some(1), Some(4), [2; 6]),
    ] {
        let mut world = zoned_world(replicas);
        world.leaders = preferring([3, 4], &[]);
        world.run(rebalance);
        assert_eq!((led_counts(&world), world.moved), (expected, 0), "{replicas:?}, {rebalance:?}");

        // Neither an outage of the zone nor a rolling change of the setting moves anything.
        world.down = [3, 4].into();
        assert!(!world.step(None));
        (world.down, world.leaders) = (BTreeSet::new(), Leaders::Undecided);
        assert!(!world.step(Some(4)));
    }
}

#[test]
fn new_groups_begin_with_their_leaders_in_the_preferred_zone() {
    let mut world = World::with_nodes(6);
    world.leaders = preferring([5, 6], &[]);
    world.create(12, None);
    assert_eq!(led_counts(&world), [0, 0, 0, 0, 6, 6]);
}

#[test]
fn only_an_operators_rebalance_takes_a_chosen_leader_into_the_zone() {
    let mut world = zoned_world(None);
    world.apply(Command::Lead { group: 2, node: 6 });
    world.leaders = preferring([3, 4], &[(6, 2)]);
    world.run(Some(4));
    assert_eq!((world.directory.placements[&2].leader, led_counts(&world)[5]), (6, 1));
    world.apply(Command::Rebalance { at_once: 4 });
    world.run(Some(4));
    assert_eq!(led_counts(&world), [0, 0, 6, 6, 0, 0]);
}
