//! The groups in the live views: one cell for each group.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::NodeId;
use serde::Serialize;

use crate::online::groups::{GroupMap, GroupState, Overview};

#[derive(Serialize)]
pub(super) struct Grid {
    #[serde(flatten)]
    pub(super) overview: Overview,
    /// Number of groups that each node leads.
    leaders: BTreeMap<NodeId, usize>,
    names: Vec<NameCells>,
}

#[derive(Serialize)]
struct NameCells {
    name: String,
    /// In the order of the groups' numbers.
    cells: Vec<Cell>,
}

#[derive(Serialize)]
struct Cell {
    state: GroupState,
    leader: Option<NodeId>,
    voters: BTreeSet<NodeId>,
}

impl Grid {
    pub(super) fn of(map: &GroupMap) -> Grid {
        let mut leaders: BTreeMap<NodeId, usize> =
            map.directory.nodes.keys().map(|node| (*node, 0)).collect();
        let mut names = Vec::new();
        for (text, name) in map.directory.live_names() {
            let rows = name.groups().map(|group| map.row(group));
            let cells: Vec<Cell> =
                rows.map(|row| Cell { state: row.state, leader: row.leader, voters: row.voters }).collect();
            cells
                .iter()
                .filter_map(|cell| cell.leader)
                .for_each(|node| *leaders.entry(node).or_default() += 1);
            names.push(NameCells { name: text.clone(), cells });
        }
        Grid { overview: Overview::of(map), leaders, names }
    }
}
