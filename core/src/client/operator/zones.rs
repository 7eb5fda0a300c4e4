//! Tells an operator the zones of the nodes, and which groups would stop with one of them.

use std::collections::{BTreeMap, BTreeSet};

use super::Operator;
use crate::format::identity::{GroupId, NodeId};
use crate::ports::transport::calls;

/// The zone of each member, as its node has told it. [`Operator::zones`] returns this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZoneMap(BTreeMap<NodeId, String>);

impl Operator {
    /// Asks all nodes for the zones of the members. Changes nothing. A member that is down keeps the zone that another
    /// node remembers.
    pub async fn zones(&self) -> ZoneMap {
        let answers = self.ask_all(|node| calls::zones(node, 0)).await;
        ZoneMap(answers.into_iter().filter_map(|(_, zones)| zones.ok()).flatten().collect())
    }

    /// The groups that the given nodes lead outside the preferred zone, each with a sentence that says why.
    #[doc(hidden)]
    pub async fn leaders_outside_zone(&self) -> BTreeMap<GroupId, String> {
        let answers = self.ask_all(|node| calls::leads_outside_zone(node, 0)).await;
        answers.into_iter().filter_map(|(_, reasons)| reasons.ok()).flatten().collect()
    }
}

impl ZoneMap {
    /// Whether any member has a zone.
    pub fn has_zones(&self) -> bool {
        self.0.values().any(|zone| !zone.is_empty())
    }

    /// The zone of a member. `None` if it has none, or if nobody knows.
    pub fn of(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str).filter(|zone| !zone.is_empty())
    }

    /// The members that are known to have no zone.
    pub fn without_zone(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, zone)| zone.is_empty()).map(|(node, _)| *node)
    }

    /// The zones without which these voters are no majority.
    pub fn needed_by(&self, voters: &BTreeSet<NodeId>) -> BTreeSet<&str> {
        let zones = || voters.iter().filter_map(|node| self.of(*node));
        zones().filter(|zone| 2 * zones().filter(|other| other == zone).count() >= voters.len()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_are_too_many_for_one_zone() {
        let map = ZoneMap((1..).zip(["a", "a", "b", "c", "c", ""].map(String::from)).collect());
        let needed = |voters: &[NodeId]| Vec::from_iter(map.needed_by(&voters.iter().copied().collect()));
        assert_eq!(needed(&[1, 2, 3]), ["a"]);
        assert_eq!(needed(&[1, 2, 4, 5]), ["a", "c"]);
        assert!(needed(&[1, 3, 6]).is_empty() && needed(&[1, 2, 3, 4, 5]).is_empty());
    }
}
