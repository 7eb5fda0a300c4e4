//! Checks queries. An answer need not be deterministic: it may list a `HashMap`, or read the clock.

use lovebird_core::service::outline::Outline;

use super::judge::{compare_values, only_on_one};
use super::{Action, Finding, Judge, Kind, Types, states};

/// Two different answers must come back so many times. Chance repeats such a pair at most once in four times.
const REPEATS: usize = 14;

impl Judge {
    pub(super) fn query(&mut self, query: &[u8], asks_all: bool) -> Result<(), Finding> {
        let shown = |judge: &Judge| format!("query: {}", Types::show(judge.family().types.query, query));
        match self.reference.answer(query) {
            Ok(answer) if asks_all => self.compare_answers(query, &answer),
            Ok(_) => Ok(()),
            Err(finding) => self.judge_failed_query(query, finding),
        }
        .map_err(|finding| finding.with(shown(self)))
    }

    /// Before the switch, a new query may lack its tables. But what the previous release answers must go on working.
    fn judge_failed_query(&self, query: &[u8], finding: Finding) -> Result<(), Finding> {
        if self.reference.version() == self.reference.detached.newest_version() {
            return Err(finding);
        }
        if self.old.as_ref().is_none_or(|old| old.answer(query).is_err()) {
            return Ok(());
        }
        let remedy =
            "The previous release answers this query. Use what is new only from its `Context::version` on.";
        Err(Finding { kind: Kind::Upgrade, ..finding }.advise(self.advise_on_releases(remedy)))
    }

    fn compare_answers(&mut self, query: &[u8], answer: &Outline) -> Result<(), Finding> {
        let other = self.twin.answer(query).map_err(only_on_one)?;
        if other == *answer || other.unordered() == answer.unordered() {
            return Ok(());
        }
        let variant = (self.family().types.query)(query).map(|query| query.variant()).unwrap_or_default();
        if self.varying_queries.contains(&variant) || !self.is_deterministic(query, [answer, &other])? {
            self.varying_queries.insert(variant);
            return Ok(());
        }
        compare_values(format!("The answers differ after {}:", self.reference.at()), "answer", answer, &other)
            .map_err(|finding| finding.with_all(states::show(&self.reference, &self.twin)))
    }

    /// Whether the same history always leads the reference and the twin to these answers.
    fn is_deterministic(&self, query: &[u8], answers: [&Outline; 2]) -> Result<bool, Finding> {
        for _ in 0..REPEATS {
            let mut judge = self.anew(true)?;
            for action in &self.history[..self.history.len() - 1] {
                match action {
                    Action::QueryAll(earlier) => drop(judge.both_answers(earlier)),
                    _ => judge.act(action.clone())?,
                }
            }
            if judge.both_answers(query)? != answers.map(Outline::unordered) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn both_answers(&self, query: &[u8]) -> Result<[Outline; 2], Finding> {
        Ok([self.reference.answer(query)?.unordered(), self.twin.answer(query)?.unordered()])
    }
}
