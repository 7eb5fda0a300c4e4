//! Remembers what the clients of one group were told, and compares the final ledger with it.

use std::collections::BTreeSet;

use lovebird_core::client::{Answered, Committed};

use super::ledger::{Action, Command, Count, Effect, Row};
use crate::disasters::Broken;

#[derive(Default)]
pub(super) struct History {
    /// Number of commands so far.
    pub(super) sent: u64,
    /// The highest log index that a client has seen.
    pub(super) index: u64,
    /// The highest version that a client has seen.
    pub(super) version: u32,
    /// All replies, also those to retries and those in outputs.
    replies: Vec<(Command, Committed<usize>)>,
    answers: Vec<Answered<Count>>,
    /// The events that subscribers have got for a log index.
    pub(super) events: Vec<(u64, Vec<Row>)>,
    /// Commands whose callers have not learned the outcome.
    pub(super) unknown: Vec<Command>,
}

impl History {
    pub(super) fn on_reply(&mut self, command: Command, committed: Committed<usize>) {
        self.index = self.index.max(committed.index);
        self.replies.push((command, committed));
    }

    pub(super) fn on_answer(&mut self, answered: Answered<Count>) {
        (self.index, self.version) =
            (self.index.max(answered.index), self.version.max(answered.answer.version));
        self.answers.push(answered);
    }

    /// `rows` is the ledger after the upgrade, and after all timers.
    pub(super) fn check(&self, rows: &[Row]) -> Result<(), Broken> {
        self.check_effects(rows)?;
        for (command @ (number, action), Committed { index, reply }) in &self.replies {
            let is_right = match action {
                Action::RollBack => (1..=2).any(|version| count(rows, *index, version) == *reply),
                _ => rows.get(*reply) == Some(&(*index, Effect::Command(*number))),
            };
            if !is_right {
                return Err(format!("{command:?} got the wrong position {reply} at log index {index}").into());
            }
        }
        if let Some(wrong) =
            self.answers.iter().find(|it| it.answer.rows != count(rows, it.index, it.answer.version))
        {
            return Err(format!("an answer does not match its log index: {wrong:?}").into());
        }
        let all = events_of(rows);
        for (index, events) in &self.events {
            let [start, end] = [*index, index + 1].map(|bound| all.partition_point(|(at, _)| *at < bound));
            if all[start..end] != events[..] {
                return Err(format!("a subscriber got the wrong events {events:?} for record {index}").into());
            }
        }
        Ok(())
    }

    fn check_effects(&self, rows: &[Row]) -> Result<(), Broken> {
        let mut found = BTreeSet::new();
        if let Some((index, effect)) = rows.iter().find(|(_, effect)| !found.insert(*effect)) {
            return Err(format!("{effect:?} was applied twice, at log index {index}").into());
        }
        let mut expected = BTreeSet::from([Effect::Migration(1), Effect::Migration(2)]);
        let unknown = self.unknown.iter().filter(|(number, _)| found.contains(&Effect::Command(*number)));
        for (number, action) in self.replies.iter().map(|(command, _)| command).chain(unknown) {
            expected.extend((*action != Action::RollBack).then_some(Effect::Command(*number)));
            expected.extend(matches!(action, Action::SetTimer { .. }).then_some(Effect::Timer(*number)));
        }
        match expected.symmetric_difference(&found).next() {
            Some(effect) if found.contains(effect) => Err(format!("{effect:?} should have no row").into()),
            Some(effect) => Err(format!("{effect:?} is lost").into()),
            None => Ok(()),
        }
    }
}

pub(super) fn events_of(rows: &[Row]) -> Vec<Row> {
    rows.iter().copied().filter(|(_, effect)| !matches!(effect, Effect::Migration(_))).collect()
}

/// Number of rows in an earlier state. A migration has no log index of its own.
fn count(rows: &[Row], index: u64, version: u32) -> usize {
    let count = rows.partition_point(|(at, _)| *at <= index);
    count - usize::from(rows[count - 1].1 == Effect::Migration(version + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: [Row; 4] = [
        (0, Effect::Migration(1)),
        (1, Effect::Command(7)),
        (1, Effect::Migration(2)),
        (3, Effect::Timer(7)),
    ];

    fn history() -> History {
        let mut history = History::default();
        history.on_reply((7, Action::SetTimer { after_ms: 1 }), Committed { index: 1, reply: 1 });
        history.on_reply((8, Action::RollBack), Committed { index: 2, reply: 3 });
        history.on_answer(Answered { index: 1, answer: Count { rows: 2, version: 1 } });
        history.events.extend([(1, vec![ROWS[1]]), (2, vec![])]);
        history
    }

    #[test]
    fn lost_repeated_and_rolled_back_rows_are_found() {
        assert!(history().check(&ROWS).is_ok());
        assert!(history().check(&ROWS[..3]).is_err());
        for effect in [Effect::Command(7), Effect::Timer(7), Effect::Migration(2), Effect::Command(8)] {
            assert!(history().check(&[&ROWS[..], &[(4, effect)]].concat()).is_err(), "{effect:?}");
        }
    }

    #[test]
    fn wrong_replies_answers_and_events_are_found() {
        let mut wrong = [history(), history(), history()];
        wrong[0].on_reply((7, Action::Nothing), Committed { index: 1, reply: 2 });
        wrong[1].on_answer(Answered { index: 1, answer: Count { rows: 2, version: 2 } });
        wrong[2].events.push((3, vec![]));
        assert_eq!(wrong.map(|history| history.check(&ROWS).is_err()), [true; 3]);
    }
}
