//! Decides from the digests of the replicas and of their replays who is wrong. Pure functions.

use std::collections::BTreeSet;

use crate::collections::SmallMap;
use crate::format::identity::{Membership, RaftId};

/// The digest of one replica.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ballot {
    pub(super) digest: u64,
    pub(super) serves: bool,
    pub(super) has_same_build: bool,
    pub(super) may_be_copy: bool,
}

/// The answers of the replicas, including that of the replica `own`.
pub(super) struct Poll {
    pub(super) membership: Membership,
    pub(super) own: RaftId,
    pub(super) ballots: SmallMap<RaftId, Ballot>,
}

/// The result of a replica's replays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replays {
    Agree(u64),
    Differ,
    Impossible,
}

/// What an outvoted replica does. These are the rows of the table in the [audit](super).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    NotDeterministic,
    DamagedMemory,
    Reordered,
    Stop,
    Warn,
}

impl Verdict {
    pub(super) fn stops(self) -> bool {
        matches!(self, Verdict::DamagedMemory | Verdict::Stop)
    }
}

impl Poll {
    /// The digest on which a majority of the voters agrees. Only the ballots that pass `counts` count.
    pub(super) fn majority(&self, counts: impl Fn(&Ballot) -> bool) -> Option<u64> {
        let supports = |id, digest| {
            self.ballots.get(&id).is_some_and(|ballot| ballot.digest == digest && counts(ballot))
        };
        self.ballots
            .values()
            .map(|ballot| ballot.digest)
            .find(|digest| self.membership.is_majority(|id| supports(id, *digest)))
    }

    /// The replicas that differ from the digest of a majority.
    pub(super) fn outvoted_by(&self, majority: Option<u64>) -> BTreeSet<RaftId> {
        self.ballots
            .iter()
            .filter(|(_, ballot)| majority.is_some_and(|digest| digest != ballot.digest))
            .map(|(id, _)| *id)
            .collect()
    }

    pub(super) fn own_digest(&self) -> u64 {
        self.ballots[&self.own].digest
    }

    pub(super) fn is_complete(&self) -> bool {
        self.membership.voters.iter().flatten().all(|id| self.ballots.contains_key(id))
    }

    /// The verdict on this replica, which serving replicas with the digest `majority` have outvoted. `witness` is from one of them.
    pub(super) fn verdict(&self, majority: u64, own: Replays, witness: Replays) -> Verdict {
        let is_decisive =
            self.majority(|ballot| ballot.serves && ballot.has_same_build && !ballot.may_be_copy).is_some();
        match (own, witness) {
            (Replays::Differ, _) | (_, Replays::Differ) => Verdict::NotDeterministic,
            (_, Replays::Agree(digest)) if digest != majority => Verdict::NotDeterministic,
            (Replays::Agree(digest), _) if digest == majority => Verdict::DamagedMemory,
            (Replays::Agree(digest), _) if digest != self.own_digest() => Verdict::NotDeterministic,
            _ if is_decisive => Verdict::Stop,
            _ => Verdict::Warn,
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::Replays::{Agree, Differ, Impossible};
    use super::*;

    const SOUND: Ballot = Ballot { digest: 6, serves: true, has_same_build: true, may_be_copy: false };

    /// Node 1 has the digest 5. The nodes 1 to 3 vote.
    fn poll(others: &[Ballot]) -> Poll {
        let membership =
            Membership { voters: vec![(1..=3).map(RaftId::from).collect()], ..Membership::default() };
        let ballots = [Ballot { digest: 5, ..SOUND }].into_iter().chain(others.iter().copied());
        Poll { membership, own: 1.into(), ballots: (1..).map(RaftId::from).zip(ballots).collect() }
    }

    #[test]
    fn a_learner_makes_no_majority() {
        assert_eq!(poll(&[SOUND, SOUND]).majority(|_| true), Some(6));
        assert_eq!(poll(&[SOUND, Ballot { digest: 7, ..SOUND }, SOUND]).majority(|_| true), None);
    }

    #[test]
    fn the_replays_judge_and_the_witnesses_decide_only_the_last_row() {
        let (copy, newer) =
            (Ballot { may_be_copy: true, ..SOUND }, Ballot { has_same_build: false, ..SOUND });
        for (third, own, witness, verdict) in [
            (SOUND, Differ, Agree(6), Verdict::NotDeterministic),
            (SOUND, Agree(6), Differ, Verdict::NotDeterministic),
            (SOUND, Agree(5), Agree(5), Verdict::NotDeterministic),
            (SOUND, Agree(7), Agree(6), Verdict::NotDeterministic),
            (copy, Agree(6), Agree(6), Verdict::DamagedMemory),
            (newer, Agree(6), Impossible, Verdict::DamagedMemory),
            (SOUND, Agree(5), Agree(6), Verdict::Stop),
            (SOUND, Impossible, Impossible, Verdict::Stop),
            (copy, Agree(5), Agree(6), Verdict::Warn),
            (newer, Impossible, Agree(6), Verdict::Warn),
        ] {
            assert_eq!(
                poll(&[SOUND, third]).verdict(6, own, witness),
                verdict,
                "{third:?} {own:?} {witness:?}"
            );
        }
    }
}
