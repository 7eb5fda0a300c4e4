//! Draws the conclusion from the members' testimonies about one record.

use std::collections::BTreeSet;

use thiserror::Error;

use crate::collections::SmallMap;
use crate::format::identity::{Membership, NodeId, RaftId};
use crate::format::skip::{RecordId, Verdict};
use crate::planted::{self, Bug};
use crate::ports::transport::skips::{Demand, Testimony};

/// The answers of the members that have answered.
pub(super) type Testimonies = SmallMap<RaftId, Testimony>;

/// A record before which a replica waits.
pub(super) struct Case {
    pub(super) record: RecordId,
    pub(super) raft_index: u64,
    pub(super) source: Source,
    /// Whether a member has said earlier that it has applied the record.
    pub(super) has_taken_effect: bool,
    /// Whether the library's version for skips is in force at the record.
    pub(super) allows_skips: bool,
    pub(super) members_then: Membership,
    pub(super) members_now: Membership,
}

/// Where a record comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A client, or a timer that the next wake can set aside.
    Client,
    Link,
    Primary,
    /// A timer that cannot be set aside.
    Timer,
}

/// Who wants to skip the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Authority {
    /// The cluster may skip `per_minute` records by itself, and has skipped `recent` ones in the last minute.
    Cluster {
        per_minute: usize,
        recent: usize,
    },
    Operator,
    OperatorAtRisk,
}

impl Authority {
    /// The promise that the members must make.
    pub(super) fn demand(self) -> Demand {
        if self == Authority::OperatorAtRisk { Demand::AnyPromise } else { Demand::ProvenPromise }
    }
}

/// What follows from the testimonies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Finding {
    /// A member knows the verdict already.
    Skipped(Verdict),
    /// This is the verdict, if each member that has answered has also made a durable promise.
    Skippable(Verdict),
}

/// The reason why a record is not skipped.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Hindrance {
    #[error("node {0} has applied it, so its effect stays")]
    Passed(NodeId),
    #[error("other members are still applying it")]
    Undecided,
    #[error(
        "it is a timer that cannot be set aside, and would fire again at once: start a build whose `wake` handles it"
    )]
    Timer,
    #[error(
        "node {0} runs without `failed_records`: restart it with that setting, or with --failed-records park"
    )]
    Unguarded(NodeId),
    #[error("no majority of the members answers")]
    NoMajority,
    #[error(
        "node {0} does not answer or has lost its disk, and may have applied it. Start that node if it is still a member, or add --accept-risk"
    )]
    Absent(NodeId),
    #[error(
        "a member has applied it, and no longer answers. Start that node, or a build that can apply the record. --accept-risk would undo its effect"
    )]
    PassedEarlier,
    #[error(
        "node {0} cannot prove that it has never applied it, because it has lost power, was rescued, or has run without \
         `failed_records`. If no caller can have got a reply, add --accept-risk"
    )]
    Unproven(NodeId),
    #[error(
        "it was written before library version 6 was in force, so an older release would apply it. If no caller can have got a reply, add --accept-risk"
    )]
    OldVersion,
    #[error(
        "the primary may have computed later records from its effect. If these hold without it, add --accept-risk"
    )]
    Outcome,
    #[error("it comes from a link or a source, which will not send it again, so an operator must decide")]
    Link,
    #[error("an operator must decide")]
    NotAutomatic,
    #[error("the group has reached its limit of skips for this minute")]
    Rate,
    #[error("this node cannot write to its folder `skips`")]
    Disk,
}

impl Case {
    /// The members that may have applied the record.
    pub(super) fn witnesses(&self) -> BTreeSet<RaftId> {
        self.members_then.members.keys().chain(self.members_now.members.keys()).copied().collect()
    }

    pub(super) fn judge(
        &self,
        testimonies: &Testimonies,
        authority: Authority,
    ) -> Result<Finding, Hindrance> {
        // A verdict comes first. After an operator's verdict, a suspect may still say that it has applied the record.
        for testimony in testimonies.values() {
            if let Testimony::Skipped(verdict) = testimony {
                return Ok(Finding::Skipped(verdict.clone()));
            }
        }
        let saying = |what| testimonies.iter().find(|(_, said)| **said == what).map(|(id, _)| id.node);
        if let Some(node) = saying(Testimony::Passed) {
            return Err(Hindrance::Passed(node));
        }
        if saying(Testimony::Passing).is_some() {
            return Err(Hindrance::Undecided);
        }
        if self.source == Source::Timer {
            return Err(Hindrance::Timer);
        }
        if let Some(node) = saying(Testimony::Unguarded) {
            return Err(Hindrance::Unguarded(node));
        }
        // A majority must know an operator's verdict, or a suspect could be elected.
        if !self.members_now.is_majority(|id| testimonies.contains_key(&id)) {
            return Err(Hindrance::NoMajority);
        }
        let suspects = match self.risk(testimonies) {
            None => Vec::new(),
            Some(_) if authority == Authority::OperatorAtRisk => self.witnesses().into_iter().collect(),
            Some(risk) => return Err(risk),
        };
        if let Authority::Cluster { per_minute, recent } = authority {
            self.check_automatic(testimonies, per_minute, recent)?;
        }
        let failure = testimonies.values().find_map(|testimony| match testimony {
            Testimony::Open { failure, .. } => *failure,
            _ => None,
        });
        Ok(Finding::Skippable(Verdict { failure, suspects }))
    }

    /// Judges the answers to [`Authority::demand`]. This finding is final.
    pub(super) fn judge_promises(
        &self,
        promises: &Testimonies,
        authority: Authority,
    ) -> Result<Finding, Hindrance> {
        match self.judge(promises, authority)? {
            Finding::Skippable(_) if !promises.values().all(has_promised) => Err(Hindrance::Undecided),
            finding => Ok(finding),
        }
    }

    /// The first reason why a skip could do harm.
    fn risk(&self, testimonies: &Testimonies) -> Option<Hindrance> {
        if self.has_taken_effect {
            return Some(Hindrance::PassedEarlier);
        }
        for id in self.witnesses() {
            match testimonies.get(&id) {
                None if planted::is(Bug::SkipByMajority) => {}
                None => return Some(Hindrance::Absent(id.node)),
                Some(Testimony::Open { is_proven: true, .. }) => {}
                Some(_) => return Some(Hindrance::Unproven(id.node)),
            }
        }
        if self.source == Source::Primary {
            return Some(Hindrance::Outcome);
        }
        (!self.allows_skips).then_some(Hindrance::OldVersion)
    }

    fn check_automatic(
        &self,
        testimonies: &Testimonies,
        per_minute: usize,
        recent: usize,
    ) -> Result<(), Hindrance> {
        // A member that has promised no longer runs the record. So whoever has begun a skip, the cluster completes it.
        if testimonies.values().any(has_promised) {
            return Ok(());
        }
        // One weak machine must not cost a caller a command that the others can apply.
        let has_failed = |id| matches!(testimonies.get(&id), Some(Testimony::Open { failure: Some(_), .. }));
        if self.source == Source::Link {
            Err(Hindrance::Link)
        } else if per_minute == 0 {
            Err(Hindrance::NotAutomatic)
        } else if !self.members_now.is_majority(has_failed) {
            Err(Hindrance::Undecided)
        } else if recent >= per_minute {
            Err(Hindrance::Rate)
        } else {
            Ok(())
        }
    }
}

fn has_promised(testimony: &Testimony) -> bool {
    matches!(testimony, Testimony::Open { has_promised: true, .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::skip::FailureKind;

    const FAILED: Testimony =
        Testimony::Open { failure: Some(FailureKind::Panic), is_proven: true, has_promised: false };
    const BEHIND: Testimony = Testimony::Open { failure: None, is_proven: true, has_promised: false };
    const UNPROVEN: Testimony = Testimony::Open { failure: None, is_proven: false, has_promised: false };
    const CLUSTER: Authority = Authority::Cluster { per_minute: 6, recent: 0 };

    /// The nodes 1 to 3 vote, and the others up to `last` are learners.
    fn members(last: u64) -> Membership {
        let members = (1..=last).map(|node| (node.into(), String::new())).collect();
        Membership { voters: vec![(1..=3).map(RaftId::from).collect()], members, ..Membership::default() }
    }

    fn case(source: Source) -> Case {
        let record = RecordId { index: 7, term: 1, time: 0 };
        Case {
            record,
            raft_index: 9,
            source,
            allows_skips: true,
            has_taken_effect: false,
            members_then: members(3),
            members_now: members(3),
        }
    }

    /// Returns the number of suspects.
    fn judge(case: &Case, said: &[Testimony], authority: Authority) -> Result<usize, Hindrance> {
        let testimonies = (1..).map(RaftId::from).zip(said.iter().cloned()).collect();
        let (Finding::Skippable(verdict) | Finding::Skipped(verdict)) =
            case.judge(&testimonies, authority)?;
        Ok(verdict.suspects.len())
    }

    #[test]
    fn a_skip_needs_the_proof_of_learners_and_of_removed_members() {
        let removed = Case { members_then: members(4), ..case(Source::Client) };
        let added = Case { members_now: members(4), ..case(Source::Client) };
        for case in [removed, added] {
            assert_eq!(judge(&case, &[FAILED, FAILED, FAILED], CLUSTER), Err(Hindrance::Absent(4)));
            assert_eq!(
                judge(&case, &[FAILED, FAILED, FAILED, UNPROVEN], CLUSTER),
                Err(Hindrance::Unproven(4))
            );
            assert_eq!(judge(&case, &[FAILED, FAILED, BEHIND, BEHIND], CLUSTER), Ok(0));
        }
    }

    #[test]
    fn an_operator_can_accept_a_risk_but_not_undo_a_known_effect() {
        let at_risk = |said| judge(&case(Source::Client), said, Authority::OperatorAtRisk);
        assert_eq!(at_risk(&[FAILED, FAILED]), Ok(3));
        assert_eq!(at_risk(&[FAILED]), Err(Hindrance::NoMajority));
        assert_eq!(at_risk(&[FAILED, FAILED, Testimony::Passed]), Err(Hindrance::Passed(3)));
    }

    #[test]
    fn the_cluster_skips_only_a_few_commands_of_clients_that_fail_on_a_majority() {
        let all = [FAILED, FAILED, FAILED];
        assert_eq!(judge(&case(Source::Link), &all, CLUSTER), Err(Hindrance::Link));
        assert_eq!(judge(&case(Source::Link), &all, Authority::Operator), Ok(0));
        assert_eq!(judge(&case(Source::Primary), &all, Authority::Operator), Err(Hindrance::Outcome));
        assert_eq!(judge(&case(Source::Timer), &all, Authority::OperatorAtRisk), Err(Hindrance::Timer));
        assert_eq!(
            judge(&case(Source::Client), &[FAILED, BEHIND, BEHIND], CLUSTER),
            Err(Hindrance::Undecided)
        );
        let busy = Authority::Cluster { per_minute: 6, recent: 6 };
        assert_eq!(judge(&case(Source::Client), &all, busy), Err(Hindrance::Rate));
    }
}
