//! Decides from the digests of the replicas which of them are wrong. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use crate::format::identity::{Membership, RaftId};

/// The digest of one replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ballot {
    pub(super) digest: u64,
    /// Whether it may stop this replica.
    pub(super) counts_for_stop: bool,
    /// Whether the replica may have got its state from a replica that differed earlier.
    pub(super) may_be_copy: bool,
}

/// The result of a poll.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The replicas that differ from a majority.
    pub(super) outvoted: BTreeSet<RaftId>,
    /// Whether this replica must stop.
    pub(super) stops: bool,
    /// Whether every voter has answered.
    pub(super) is_complete: bool,
}

/// Counts the ballots, which include that of the replica `own`.
pub(super) fn verdict(membership: &Membership, own: RaftId, ballots: &BTreeMap<RaftId, Ballot>) -> Verdict {
    let has_majority = |digest: u64, must_count: bool| {
        let supports = |ballot: &Ballot| {
            ballot.digest == digest && !ballot.may_be_copy && (ballot.counts_for_stop || !must_count)
        };
        membership.is_majority(|id| ballots.get(&id).is_some_and(supports))
    };
    let winner = ballots.values().map(|ballot| ballot.digest).find(|digest| has_majority(*digest, false));
    let losers = ballots.iter().filter(|(_, ballot)| winner.is_some_and(|digest| digest != ballot.digest));
    let outvoted: BTreeSet<RaftId> = losers.map(|(id, _)| *id).collect();
    Verdict {
        stops: outvoted.contains(&own) && winner.is_some_and(|digest| has_majority(digest, true)),
        is_complete: membership.voters.iter().flatten().all(|id| ballots.contains_key(id)),
        outvoted,
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::identity::NodeId;

    fn id(node: NodeId) -> RaftId {
        RaftId::new(node, 7)
    }

    /// The verdict of node 1 among three voters. A ballot is a digest, and whether it counts.
    fn verdict_with_copy(copy: NodeId, ballots: &[(u64, bool)]) -> (Vec<NodeId>, bool) {
        let membership = Membership { voters: vec![(1..=3).map(id).collect()], ..Membership::default() };
        let ballots = (1..).zip(ballots).map(|(node, &(digest, counts_for_stop))| {
            (id(node), Ballot { digest, counts_for_stop, may_be_copy: node == copy })
        });
        let verdict = verdict(&membership, id(1), &ballots.collect());
        (verdict.outvoted.iter().map(|id| id.node).collect(), verdict.stops)
    }

    #[test]
    fn only_a_majority_whose_ballots_all_count_stops_a_replica() {
        let verdict_of = |ballots: &[_]| verdict_with_copy(0, ballots);
        assert_eq!(verdict_of(&[(5, false), (6, true), (6, true)]), (vec![1], true));
        assert_eq!(verdict_of(&[(5, false), (6, true), (6, false)]), (vec![1], false));
        assert_eq!(verdict_of(&[(5, false), (5, true), (6, true)]), (vec![3], false));
        assert_eq!(verdict_of(&[(5, false), (6, true), (7, true)]), (vec![], false));
        assert_eq!(verdict_of(&[(5, false), (6, true)]), (vec![], false));
        assert_eq!(
            verdict_of(&[(5, false), (6, true), (7, true), (6, true)]),
            (vec![], false),
            "a learner has no vote"
        );
    }

    #[test]
    fn a_majority_that_may_consist_of_copies_decides_nothing() {
        assert_eq!(verdict_with_copy(3, &[(5, false), (6, true), (6, true)]), (vec![], false));
        assert_eq!(verdict_with_copy(3, &[(5, false), (6, true), (5, true)]), (vec![], false));
        assert_eq!(verdict_with_copy(3, &[(5, false), (5, true), (6, true)]), (vec![3], false));
    }
}
