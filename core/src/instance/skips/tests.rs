//! Explores all states of a small model of the agreement on one record, with the real decisions of [`Case`].
//!
//! The record has failed on each member, but may succeed at any later attempt. Any answer may be lost, a demand or a verdict
//! may arrive at any later time, and the last member may lose power together with its marks. An asker hears the members one
//! after the other, and everything else can happen in between.

use std::collections::BTreeSet;

use super::case::{Authority, Case, Finding, Hindrance, Source, Testimonies};
use crate::format::identity::{Membership, RaftId};
use crate::format::skip::{FailureKind, RecordId, Verdict};
use crate::ports::transport::skips::{Demand, Testimony};

const MEMBERS_MAX: usize = 3;
const CLUSTER: Authority = Authority::Cluster { per_minute: 1, recent: 0 };

/// Draws the conclusion from the answers to an inquiry with this demand.
type Judge = fn(&Case, Testimonies, Authority, Demand) -> Result<Finding, Hindrance>;

fn real_judge(
    case: &Case,
    said: Testimonies,
    authority: Authority,
    demand: Demand,
) -> Result<Finding, Hindrance> {
    match demand {
        Demand::Nothing => case.judge(&said, authority),
        _ => case.judge_promises(&said, authority),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Member {
    Open { is_proven: bool, has_promised: bool },
    Applied,
    Skipped { is_risky: bool },
}

impl Member {
    fn hear(&mut self, demand: Demand) {
        if let Member::Open { is_proven, has_promised } = self {
            *has_promised |= demand == Demand::AnyPromise || (demand == Demand::ProvenPromise && *is_proven);
        }
    }

    fn testimony(self) -> Testimony {
        let failure = Some(FailureKind::Panic);
        match self {
            Member::Open { is_proven, has_promised } => Testimony::Open { failure, is_proven, has_promised },
            Member::Applied => Testimony::Passed,
            Member::Skipped { is_risky } => {
                let suspects = is_risky.then(|| RaftId::from(1)).into_iter().collect();
                Testimony::Skipped(Verdict { failure, suspects })
            }
        }
    }
}

/// How far one member has come with its inquiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Round {
    demands_promises: bool,
    asked: usize,
    answers: [Option<Member>; MEMBERS_MAX],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    members: [Member; MEMBERS_MAX],
    rounds: [Round; 2],
    /// Whether a caller may have seen the record's effect. No member need remember that.
    was_shown: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Harm {
    /// A verdict without suspects stands against an effect that was shown.
    UndoneEffect,
    /// A verdict exists, although a majority could still apply the record, and nobody has released it.
    UnboundMajority,
}

struct Model {
    size: usize,
    /// The first members ask, each with its authority.
    askers: &'static [Authority],
    judge: Judge,
    case: Case,
}

impl Model {
    fn new(size: usize, askers: &'static [Authority], judge: Judge) -> Model {
        let ids = || (1..=size as u64).map(RaftId::from);
        let members = ids().map(|id| (id, String::new())).collect();
        let members = Membership { voters: vec![ids().collect()], members, ..Membership::default() };
        let case = Case {
            record: RecordId { index: 7, term: 1, time: 0 },
            raft_index: 9,
            source: Source::Client,
            has_taken_effect: false,
            allows_skips: true,
            members_then: members.clone(),
            members_now: members,
        };
        Model { size, askers, judge, case }
    }

    /// Returns all reachable states, or the first harmful one.
    fn explore(&self) -> Result<BTreeSet<State>, (Harm, State)> {
        let members = [Member::Open { is_proven: true, has_promised: false }; MEMBERS_MAX];
        let mut pending = vec![State { members, rounds: Default::default(), was_shown: false }];
        let mut seen = BTreeSet::new();
        while let Some(state) = pending.pop() {
            if !seen.insert(state) {
                continue;
            }
            if let Some(harm) = self.harm(&state) {
                return Err((harm, state));
            }
            for member in 0..self.size {
                self.add_member_steps(state, member, &mut pending);
            }
            for asker in 0..self.askers.len() {
                if matches!(state.members[asker], Member::Open { .. }) || state.rounds[asker].asked > 0 {
                    pending.extend([true, false].map(|is_answered| self.ask_next(state, asker, is_answered)));
                }
            }
        }
        Ok(seen)
    }

    fn harm(&self, state: &State) -> Option<Harm> {
        let members = &state.members[..self.size];
        if state.was_shown {
            return members.contains(&Member::Skipped { is_risky: false }).then_some(Harm::UndoneEffect);
        }
        let free = members.iter().filter(|member| matches!(member, Member::Open { has_promised: false, .. }));
        let has_verdict = members.iter().any(|member| matches!(member, Member::Skipped { .. }));
        (has_verdict && 2 * free.count() >= self.size).then_some(Harm::UnboundMajority)
    }

    fn add_member_steps(&self, state: State, place: usize, next: &mut Vec<State>) {
        let before = state.members[place];
        let mut turn_into = |member| {
            if member != before {
                let mut state = state;
                state.members[place] = member;
                state.was_shown |= member == Member::Applied;
                next.push(state);
            }
        };
        let is_free = matches!(before, Member::Open { has_promised: false, .. });
        if is_free {
            turn_into(Member::Applied);
        }
        // Promises and verdicts are synced, but the state and its mark are not.
        if place == self.size - 1 && (is_free || before == Member::Applied) {
            turn_into(Member::Open { is_proven: false, has_promised: false });
        }
        // A demand arrives, but nobody gets the answer.
        for authority in self.askers {
            let mut member = before;
            member.hear(authority.demand());
            turn_into(member);
        }
        // A verdict arrives. A suspect that has applied the record takes over another state.
        for other in state.members {
            if let (Member::Open { .. }, Member::Skipped { .. })
            | (Member::Applied, Member::Skipped { is_risky: true }) = (before, other)
            {
                turn_into(other);
            }
        }
    }

    /// Asks one more member. After the last one, acts on the answers as `agreement` and `parked` do.
    fn ask_next(&self, mut state: State, asker: usize, is_answered: bool) -> State {
        let authority = self.askers[asker];
        let round = &mut state.rounds[asker];
        let demand = if round.demands_promises { authority.demand() } else { Demand::Nothing };
        if is_answered {
            state.members[round.asked].hear(demand);
            round.answers[round.asked] = Some(state.members[round.asked]);
        }
        round.asked += 1;
        if round.asked < self.size {
            return state;
        }

        let answers = (1..).map(RaftId::from).zip(std::mem::take(round).answers);
        let said = answers.filter_map(|(id, answer)| Some((id, answer?.testimony()))).collect();
        let Member::Open { is_proven, .. } = state.members[asker] else { return state };
        match (self.judge)(&self.case, said, authority, demand) {
            Ok(Finding::Skippable(_)) if demand == Demand::Nothing => round.demands_promises = true,
            Ok(Finding::Skippable(verdict) | Finding::Skipped(verdict)) => {
                state.members[asker] = Member::Skipped { is_risky: verdict.is_risky() };
            }
            Err(Hindrance::Passed(_)) => {
                state.members[asker] = Member::Open { is_proven, has_promised: false }
            }
            Err(_) => {}
        }
        state
    }
}

#[test]
fn no_order_of_events_undoes_an_effect_without_naming_suspects() {
    let models = [
        Model::new(3, &[CLUSTER], real_judge),
        Model::new(3, &[Authority::OperatorAtRisk], real_judge),
        Model::new(2, &[CLUSTER, Authority::Operator], real_judge),
        Model::new(2, &[CLUSTER, Authority::OperatorAtRisk], real_judge),
    ];
    for model in models {
        let states = model.explore().unwrap();
        // A judge that never decides would do no harm either.
        let can_end =
            |end| states.iter().any(|state| state.members[..model.size].iter().all(|it| *it == end));
        assert!(can_end(Member::Applied) && can_end(Member::Skipped { is_risky: false }));
        let accepts_risk = model.askers.contains(&Authority::OperatorAtRisk);
        assert_eq!(can_end(Member::Skipped { is_risky: true }), accepts_risk);
    }
}

#[test]
fn the_model_finds_the_harm_of_each_broken_judge() {
    const PROMISE: Testimony = Testimony::Open { failure: None, is_proven: true, has_promised: true };
    let takes_silence_for_a_promise: Judge = |case, mut said, authority, demand| {
        said.entry(RaftId::from(2)).or_insert(PROMISE);
        real_judge(case, said, authority, demand)
    };
    let needs_no_proof: Judge = |case, mut said, authority, demand| {
        for testimony in said.values_mut() {
            if let Testimony::Open { is_proven, .. } = testimony {
                *is_proven = true;
            }
        }
        real_judge(case, said, authority, demand)
    };
    let needs_no_promises: Judge = |case, said, authority, _| {
        let (Finding::Skippable(verdict) | Finding::Skipped(verdict)) = case.judge(&said, authority)?;
        Ok(Finding::Skipped(verdict))
    };
    // So it would be if a replica pruned a verdict after it has passed the record.
    let forgets_verdicts: Judge =
        |case, said, authority, demand| match real_judge(case, said, authority, demand) {
            Ok(Finding::Skipped(_)) => Err(Hindrance::Passed(1)),
            finding => finding,
        };
    let judges = [takes_silence_for_a_promise, needs_no_proof, needs_no_promises, forgets_verdicts];
    for (nth, judge) in judges.into_iter().enumerate() {
        let model = Model::new(2, &[CLUSTER, Authority::OperatorAtRisk], judge);
        assert!(model.explore().is_err(), "judge {nth} passes");
    }
}
