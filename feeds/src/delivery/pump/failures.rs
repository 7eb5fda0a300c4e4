//! Acts on a pump's failure as its [retries](super::retries) decide, and tells the operators.

use std::time::Duration;

use lovebird_core::client::subscription::reader::RawRecord;

use super::Pump;
use super::retries::{Next, PAUSE_MAX};
use crate::contracts::sink_failure::Advice;
use crate::delivery::outlets::Failure;
use crate::delivery::registry::Trouble;
use crate::{SourceId, Start};

/// Maximum length of an error's text, in characters.
const TEXT_MAX: usize = 1_000;

/// The records that are being delivered.
pub(super) struct InFlight {
    first: RawRecord,
    last_index: u64,
    count: usize,
}

impl InFlight {
    pub(super) fn of(records: &[RawRecord]) -> Option<InFlight> {
        Some(InFlight {
            first: records.first()?.clone(),
            last_index: records.last()?.index,
            count: records.len(),
        })
    }
}

/// Says when a lane's trouble is over.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    /// As soon as the pump has found its cursor.
    AtOnce,
    /// When the destination has the record at this log index. Before that, the pump only approaches it.
    Past(u64),
    /// The lane is lost, so any progress counts.
    WithProgress,
}

impl Recovery {
    pub(super) fn from_trouble(trouble: Option<&Trouble>) -> Recovery {
        match trouble {
            Some(Trouble { is_lost: true, .. }) => Recovery::WithProgress,
            Some(Trouble { record: Some(index), .. }) => Recovery::Past(*index),
            _ => Recovery::AtOnce,
        }
    }

    /// Whether it is enough that the cursor is at this log index.
    pub(super) fn is_complete_at(self, cursor: u64) -> bool {
        match self {
            Recovery::AtOnce => true,
            Recovery::Past(index) => cursor >= index,
            Recovery::WithProgress => false,
        }
    }
}

impl Pump {
    /// Returns the pause before the next attempt.
    pub(super) async fn handle(&mut self, mut failure: Failure) -> Duration {
        loop {
            let records = self.batch.as_ref().map(|batch| batch.count);
            let next = match failure {
                Failure::Moved => self.retries.overtaken(),
                Failure::Explained(advice, _) => self.retries.failed(Some(advice), records, self.now()),
                _ => self.retries.failed(None, records, self.now()),
            };
            match next {
                Next::Retry(pause) => return pause,
                Next::Report(pause) => {
                    if let Failure::Explained(_, reason) = &mut failure
                        && pause > PAUSE_MAX
                    {
                        *reason += &format!(
                            "; it has asked for a pause of {pause:.0?}, which `lovebird feeds resume` ends"
                        );
                    }
                    self.show(failure);
                    return pause;
                }
                Next::SetAside => match self.set_aside(failure).await {
                    Ok(()) => return Duration::ZERO,
                    Err(next) => failure = next,
                },
            }
        }
    }

    async fn set_aside(&mut self, failure: Failure) -> Result<(), Failure> {
        let (Failure::Explained(_, reason), Some(letters), Some(batch)) =
            (failure, &self.task.feed.dead_letters, &self.batch)
        else {
            unreachable!("only a record with a known fault is set aside, and only into a topic");
        };
        let source = SourceId::new(&self.task.feed.name, self.task.group);
        letters
            .post(&self.task.place, &self.task.isolation, source, batch.first.clone(), one_line(&reason))
            .await?;
        let text =
            one_line(&format!("record {} went to the topic {}: {reason}", batch.first.index, letters.topic));
        lovebird_core::throttled!(
            warn,
            feed = self.task.feed.shown_name(),
            group = self.task.group,
            "{text}"
        );
        self.set_aside.insert(batch.first.index);
        self.lane.last_error = Some(text);
        Ok(())
    }

    fn show(&mut self, failure: Failure) {
        let name = self.task.feed.shown_name();
        let group = self.task.group;
        match &failure {
            Failure::Blocked if self.lane.trouble.is_some() => return,
            // The operator must still be able to skip the record before which the destination waits.
            Failure::Unreadable(_)
                if self.task.feed.outlet.stalls_at_bad_record() && self.blames_a_record() =>
            {
                return;
            }
            Failure::Lost(reason) if self.task.feed.view.is_some() && self.lane.start == Start::State => {
                tracing::info!(view = name, group, "a view begins again with the state: {reason}");
                self.starts_again = true;
                return;
            }
            _ => {}
        }
        self.recovery = match (&failure, &self.batch) {
            (Failure::Lost(_), _) => Recovery::WithProgress,
            (Failure::Explained(Advice::TryLater(_), _), Some(batch)) => Recovery::Past(batch.first.index),
            (_, Some(batch)) => Recovery::Past(batch.last_index),
            (_, None) => Recovery::AtOnce,
        };
        let trouble = self.describe(failure);
        if self.lane.trouble.as_ref() != Some(&trouble) {
            let text = trouble.text.clone();
            lovebird_core::throttled!(
                warn,
                "the feed {name} has stopped in group {group}, and tries again: {text}"
            );
            self.lane.trouble = Some(trouble);
            self.lane.last_error = Some(text);
            self.report();
        }
    }

    fn blames_a_record(&self) -> bool {
        let record = self.lane.trouble.as_ref().and_then(|trouble| trouble.record);
        record.is_some_and(|record| !self.lane.skips.contains_key(&record))
    }

    fn describe(&self, failure: Failure) -> Trouble {
        let trouble = |text: &str| Trouble { text: one_line(text), record: None, is_lost: false };
        match failure {
            Failure::Blocked => {
                trouble("the calls of the sink do not return; `lovebird feeds resume` makes further ones")
            }
            Failure::Moved => trouble("the sink's cursor keeps differing from the one that it has reported"),
            Failure::Lost(reason) => Trouble { is_lost: true, ..trouble(&self.describe_loss(&reason)) },
            Failure::Unreadable(reason) | Failure::Explained(Advice::TryLater(_), reason) => trouble(&reason),
            Failure::Refused(reason) | Failure::Explained(_, reason) => match &self.batch {
                Some(InFlight { count: 1, last_index, .. }) => Trouble {
                    record: Some(*last_index),
                    ..trouble(&format!("record {last_index}: {reason}"))
                },
                Some(batch) => {
                    trouble(&format!("records {} to {}: {reason}", batch.first.index, batch.last_index))
                }
                None => trouble(&reason),
            },
        }
    }

    fn describe_loss(&self, reason: &str) -> String {
        let feed = &self.task.feed;
        // The command names the group, because a reset of the other groups would repeat or skip their records, too.
        let reset =
            format!("`lovebird feeds reset {} --group {} --from now`", feed.shown_name(), self.task.group);
        if feed.view.is_some() {
            format!("the view is lost: {reason}; let it begin with a state")
        } else if feed.definition.kind == crate::Kind::ExactlyOnce && feed.start == crate::Start::State {
            // The sink holds a copy of the state, and only a new copy can undo a record there.
            format!(
                "the feed is lost: {reason}; `lovebird feeds reset {} --group {} --from state` copies the present state again",
                feed.shown_name(),
                self.task.group
            )
        } else {
            feed.outlet.describe_loss(reason, &reset)
        }
    }
}

fn one_line(text: &str) -> String {
    text.chars().take(TEXT_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
