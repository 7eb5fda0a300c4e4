//! Rules that let only one founder form a cluster.
//!
//! Somebody may start two processes with the founder's id by mistake, or start the founder again on an empty directory. Each process may
//! then find that the logs of the other members are empty. So each process may form a cluster. These rules make sure that only one of the
//! two clusters ever gets other members.
//!
//! # The rule
//!
//! - A founder that has not formed the cluster yet sends all initial members a [`Claim`]: a number and the founder's incarnation.
//! - A member with an empty log accepts the highest claim that it has ever received. It stores this claim durably before it answers. From
//!   then on, the member accepts the founder's messages only from the incarnation in this claim. Other messages never change which
//!   incarnation the member accepts.
//! - A founder forms the cluster when every other initial member has an empty log and has accepted the same claim of this
//!   founder. If a member has accepted a higher claim, the founder asks again with the next number.
//!
//! # Why at most one founder gets members
//!
//! Assume that founders A and B both form a cluster, with the claims a < b. Then each other member accepted claim a at some time, and claim
//! b at some time. A member replaces its claim only by a higher claim, so the member accepted b after a. The member's log was still empty
//! when the member accepted b. So the member had no entry from A before it accepted b. After it accepted b, the member takes no entry from
//! A. Late and repeated messages do not change this result. A restart of a member does not change the result either, because the member's
//! claim is on its disk.
//!
//! # A founder that has a follower
//!
//! Assume that A has a follower, that other members have accepted B's claim, and that B gives up. Without a further rule, these other
//! members would refuse A for ever. But A's follower has a non-empty log, so no other founder can form the cluster any more. So all members
//! may follow A. As soon as A knows that it has a follower, it sends all members a claim with the highest possible number
//! ([`Claim::SETTLED`]). No other founder ever uses that number.
//!
//! The tests below check every possible order of events for two founders and two other members.

use crate::ports::metadata_store::Claim;

impl Claim {
    /// The claim number of a founder that has a follower.
    pub(super) const SETTLED: u64 = u64::MAX;
}

/// Returns the claim that a member accepts after it has received the claim `asked`. `held` is the claim that the member accepted before.
///
/// A claim with the number [`Claim::SETTLED`] always wins, because only the founder of the existing cluster makes it. If that founder's
/// disk was replaced, the founder may send such a claim with a new incarnation.
pub(super) fn bind(held: Option<Claim>, asked: Claim) -> Claim {
    held.filter(|held| asked.number < Claim::SETTLED && *held > asked).unwrap_or(asked)
}

/// Returns the number of a founder's next claim. `held` are the claims that the members have accepted.
pub(super) fn next_number(own: Claim, held: impl IntoIterator<Item = Claim>) -> u64 {
    let highest = held.into_iter().fold(own, Claim::max);
    if highest == own { own.number } else { highest.number.saturating_add(1).min(Claim::SETTLED - 1) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const FOUNDERS: usize = 2;
    const MEMBERS: usize = 2;
    const NUMBERS: u64 = 3;

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Member {
        claim: Option<Claim>,
        /// The founder from which the member has taken its first entry.
        follows: Option<usize>,
    }

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct Founder {
        /// The number of the founder's last claim; 0 if the founder has made no claim yet.
        number: u64,
        has_formed: bool,
    }

    /// The state of all nodes at one moment. Messages are never lost. Each message may arrive at any later time, and more than once.
    #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
    struct World {
        founders: [Founder; FOUNDERS],
        members: [Member; MEMBERS],
        /// The answers of the members. Each answer names a member with an empty log, and the claim that this member has accepted.
        answers: BTreeSet<(usize, Claim)>,
    }

    fn claim(founder: usize, number: u64) -> Claim {
        Claim { number, incarnation: founder as u64 }
    }

    impl World {
        /// Returns all possible next states. If `forgetful` is set, a crash may delete a member's claim.
        fn next(&self, forgetful: bool) -> Vec<World> {
            let mut next = Vec::new();
            let mut then = |change: &dyn Fn(&mut World)| {
                let mut world = self.clone();
                change(&mut world);
                next.push(world);
            };
            for (f, founder) in self.founders.iter().enumerate() {
                let own = claim(f, founder.number);
                let has_follower = self.members.iter().any(|member| member.follows == Some(f));
                if !founder.has_formed && founder.number < NUMBERS {
                    then(&|world| world.founders[f].number += 1);
                }
                if !founder.has_formed && (0..MEMBERS).all(|m| self.answers.contains(&(m, own))) {
                    then(&|world| world.founders[f].has_formed = true);
                }
                for (m, member) in
                    self.members.iter().enumerate().filter(|(_, member)| member.follows.is_none())
                {
                    // Any claim that was ever sent may arrive now.
                    let settled = has_follower.then_some(Claim::SETTLED);
                    for number in (1..=founder.number).chain(settled) {
                        then(&|world| {
                            let bound = bind(member.claim, claim(f, number));
                            world.members[m].claim = Some(bound);
                            world.answers.insert((m, bound));
                        });
                    }
                    let admits = member.claim.is_none_or(|claim| claim.incarnation == f as u64);
                    if founder.has_formed && admits {
                        then(&|world| world.members[m].follows = Some(f));
                    }
                }
            }
            if forgetful {
                (0..MEMBERS).for_each(|m| then(&|world| world.members[m].claim = None));
            }
            next
        }

        fn is_split(&self) -> bool {
            self.members.iter().filter_map(|member| member.follows).collect::<BTreeSet<_>>().len() > 1
        }
    }

    /// Returns all reachable states. Stops at the first state in which the cluster is split, and also returns this state.
    fn explore(forgetful: bool) -> (BTreeSet<World>, Option<World>) {
        let (mut seen, mut open) = (BTreeSet::from([World::default()]), vec![World::default()]);
        while let Some(world) = open.pop() {
            if world.is_split() {
                return (seen, Some(world));
            }
            open.extend(world.next(forgetful).into_iter().filter(|next| seen.insert(next.clone())));
        }
        (seen, None)
    }

    #[test]
    fn of_two_founders_one_at_most_gets_followers_whatever_happens() {
        let (seen, split) = explore(false);
        assert_eq!(split, None);
        assert!(seen.iter().any(|world| world.founders.iter().all(|founder| founder.has_formed)));
        assert!(seen.iter().any(|world| world.members.iter().all(|member| member.follows == Some(0))));
    }

    #[test]
    fn claims_that_are_forgotten_in_a_crash_would_split_the_cluster() {
        assert!(explore(true).1.is_some());
    }

    #[test]
    fn founder_outbids_another_one_and_keeps_its_number_otherwise() {
        let own = claim(0, 3);
        assert_eq!(next_number(own, [own, claim(1, 2)]), 3);
        assert_eq!(next_number(own, [own, claim(1, 3)]), 4);
        assert_eq!(next_number(own, [claim(0, 7)]), 8);
    }

    #[test]
    fn settled_claim_is_outbid_by_the_founder_with_a_new_disk_alone() {
        let settled = claim(1, Claim::SETTLED);
        let outbidding = claim(9, next_number(claim(9, 1), [settled]));
        assert_eq!(bind(Some(settled), outbidding), settled);
        assert_eq!(bind(Some(settled), claim(0, Claim::SETTLED)), claim(0, Claim::SETTLED));
    }
}
