//! Keeps a cluster that founds itself on one machine.
//!
//! Initial members that are all on loopback form their cluster without `init`, and would do so again on empty disks. Members on other
//! machines would then hold a second history.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::format::identity::{Membership, NodeId};
use crate::ports::transport::Change;
use crate::ports::transport::refusal::Refusal;

/// Whether the text of `address` shows that it is on loopback. What a name server says does not count, because it may change.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).to_ascii_lowercase();
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}

/// Refuses a new address beyond loopback, if all initial members would still be members on loopback after the change.
pub(crate) fn check_growth(
    change: &Change,
    now: &Membership,
    initial_members: &BTreeSet<NodeId>,
) -> Result<(), Refusal> {
    let (Change::Add { node: changed, address, .. }
    | Change::Replace { old: changed, address, .. }
    | Change::Move { node: changed, address }) = change
    else {
        return Ok(());
    };
    // A cluster that has grown under an earlier release must still be able to promote its members, and to replace their disks.
    if is_loopback(address) || now.members.values().any(|known| known == address) {
        return Ok(());
    }
    let stays_on_loopback = |node: &NodeId| {
        node != changed && now.members.iter().any(|(id, address)| id.node == *node && is_loopback(address))
    };
    match initial_members.first() {
        Some(founder) if initial_members.iter().all(stays_on_loopback) => Err(Refusal::permanent(format!(
            "{address} is not on loopback, but all initial members are, so on empty disks they would form a second cluster. First \
             restart node {founder} on an address beyond loopback, and record that with `lovebird move {founder}=ADDRESS`"
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::identity::RaftId;
    use crate::ports::transport::Standing;

    #[test]
    fn only_the_text_of_an_address_makes_it_loopback() {
        for address in
            ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "LocalHost:1", "a.localhost:1"]
        {
            assert!(is_loopback(address), "{address}");
        }
        for address in
            ["10.0.0.1:1", "0.0.0.0:1", "[::]:1", "node-1", "localhost.example.org:1", "127.0.0.1.x:1", ""]
        {
            assert!(!is_loopback(address), "{address}");
        }
    }

    #[test]
    fn a_cluster_leaves_loopback_only_with_or_after_an_initial_member() {
        const HERE: &str = "127.0.0.1:1";
        const THERE: &str = "10.0.0.1:1";
        const NEW: &str = "10.0.0.2:1";
        let add = |node, address: &str| Change::Add {
            node,
            address: address.to_owned(),
            standing: Standing::Learner,
        };
        let replace = |old| Change::Replace { old, node: 9, address: NEW.to_owned() };
        let shift = |node| Change::Move { node, address: NEW.to_owned() };
        type Members = &'static [(NodeId, &'static str)];
        let cases: [(Members, Change, bool); 10] = [
            (&[(1, HERE), (2, HERE)], add(3, NEW), false),
            (&[(1, HERE), (2, HERE)], add(3, "localhost:3"), true),
            (&[(1, HERE), (2, HERE), (3, HERE)], replace(3), false),
            (&[(1, HERE), (2, HERE), (3, HERE)], shift(3), false),
            (&[(1, HERE), (2, HERE)], replace(2), true),
            (&[(1, HERE), (2, HERE)], shift(1), true),
            (&[(1, THERE), (2, HERE)], add(3, NEW), true),
            (&[(2, HERE), (3, HERE)], add(4, NEW), true),
            (&[(1, HERE), (2, HERE), (3, THERE)], add(3, THERE), true),
            (&[(1, HERE), (2, HERE), (3, THERE)], add(4, NEW), false),
        ];
        for (members, change, is_allowed) in cases {
            let members =
                members.iter().map(|(node, address)| (RaftId::from(*node), (*address).to_owned())).collect();
            let now = Membership { members, ..Membership::default() };
            assert_eq!(
                check_growth(&change, &now, &[1, 2].into()).is_ok(),
                is_allowed,
                "{change} in {now:?}"
            );
        }
    }
}
