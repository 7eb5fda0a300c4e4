//! Follows the records that a group skips.
//!
//! No replica may have applied such a record, and no subscriber may have got it, unless an operator has skipped it *at a risk*, with
//! `skip_accepting_risk`. The replicas that have applied it then need time to undo it. So until the cluster is at rest, the later states
//! are not judged, and an answer may have the record's effect or lack it. Replies and events are always judged, as
//! [`Need::Undoable`](lovebird::check::Need) allows.

use lovebird::check::Incident;
use lovebird_core::service::detached::Content;

use super::lives::Lives;
use super::recording::{History, Record, RecordedGroup, Recording};
use crate::check::Invariant;
use crate::mixed::cast::Turn;
use crate::world::true_time;

pub(super) fn on_turn(lives: &Lives, poison: u64, turn: Turn) {
    let recording = lives.present();
    let Some((group, index)) = lives.doomed.find(&recording, poison) else { return };
    if let Some(record) = group.history().record_mut(index) {
        match turn {
            Turn::Risked => _ = record.risk.get_or_insert_default(),
            Turn::Skipped => {
                record.risk.iter_mut().for_each(|risk| _ = risk.skipped_at.get_or_insert_with(true_time))
            }
        }
    }
    if matches!(turn, Turn::Skipped) {
        on_skip(lives, group, index, "the operator", false);
    }
}

/// Checks and records that `subject` skips a record. If the service itself has failed at the record, it stays in the recording, and the
/// verdict shows why.
pub(super) fn on_skip(lives: &Lives, group: &RecordedGroup, index: u64, subject: &str, may_lack_room: bool) {
    let mut history = group.history();
    let Some(record) = history.record_mut(index).filter(|record| record.content != Content::Skipped) else {
        return;
    };
    let shown = group.family.types.show_content(&record.content);
    let report = |invariant, flaw: &str| {
        let message = format!("In {}, {subject} skips record {index}, {flaw}: {shown}", group.label());
        lives.checker.violation(invariant, message);
    };
    let is_poisoned = lives.doomed.poison_of(group, record.place).is_some();
    let cause = match record.outputs.first() {
        _ if record.risk.is_some() => "the simulator has made fail, at a risk",
        Some((other, _)) => {
            return report(Invariant::AcknowledgedIsKept, &format!("which node {other} has applied"));
        }
        None if record.is_shown => return report(Invariant::Subscription, "which a subscriber has got"),
        None if is_poisoned => "the simulator has made fail",
        None if may_lack_room => "has failed, perhaps for lack of room",
        None => return report(Invariant::NoPanic, "at which the service fails"),
    };
    record.skipped = Some(std::mem::replace(&mut record.content, Content::Skipped));
    record.outputs.clear();
    drop(history);
    let text = format!("{} skips record {index}, which {cause}: {shown}", group.label());
    lives.tell(text, &Incident::skip(group.group.clone(), index));
}

impl Recording {
    /// Called when each replica has answered at rest, and so has undone the skipped records. Returns whether that has settled a skip at a
    /// risk, so that the replicas must be asked again.
    pub(super) fn settle(&self) -> bool {
        let mut has_settled = false;
        for group in &self.groups {
            let mut history = group.history();
            if !history.is_settled {
                history.excuse_unsettled();
                let risks = Vec::from_iter(history.records.iter().filter_map(|record| record.risk));
                history.is_settled = risks.iter().all(|risk| !risk.is_in_doubt);
                has_settled |= history.is_settled && !risks.is_empty();
            }
        }
        has_settled
    }

    /// After a restore, marks the skips at a risk that the restore point may lack. It must have such a skip only if it has a record that
    /// was caused after that skip.
    pub(super) fn doubt_later_skips(&self) {
        let newest =
            |group: &RecordedGroup| group.history().records.iter().filter_map(|it| it.caused_at).max();
        let point_time = self.groups.iter().filter_map(newest).max();
        for group in &self.groups {
            for risk in group.history().records.iter_mut().filter_map(|record| record.risk.as_mut()) {
                risk.is_in_doubt |= risk.skipped_at >= point_time;
            }
        }
    }
}

impl History {
    /// The log index of each record that an operator has tried to skip at a risk.
    pub(super) fn risked(&self) -> Vec<u64> {
        self.records.iter().filter(|record| record.risk.is_some()).map(|record| record.place.index).collect()
    }

    /// Unless the risks are settled, this forgets the states that they may have affected, and marks such answers.
    pub(super) fn excuse_unsettled(&mut self) {
        let Some(&first) = self.risked().first().filter(|_| !self.is_settled) else { return };
        self.records[first as usize - 1..].iter_mut().for_each(|record| record.states.clear());
        for read in self.reads.range_mut(first..).flat_map(|(_, reads)| reads.values_mut()) {
            read.unsettled_answers.append(&mut read.answers);
        }
    }
}

impl Record {
    /// Its content if its skip at a risk had ended the other way.
    pub(super) fn other_content(&self) -> &Content {
        self.skipped.as_ref().unwrap_or(&Content::Skipped)
    }
}
