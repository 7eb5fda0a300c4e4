//! Follows the records that a group skips.
//!
//! No replica may have applied such a record, and no subscriber may have got it, unless an operator has accepted the risk.
//! The replicas that have applied it then need time to undo it. So from that record on, states and answers are judged only
//! once the cluster is at rest. Replies and events are always judged, as [`Need::Undoable`](lovebird::check::Need) allows.

use lovebird::check::Incident;
use lovebird_core::service::detached::Content;

use super::lives::Lives;
use super::recording::{History, RecordedGroup, Recording};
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

/// `subject` skips a record. If the service itself has failed at it, it stays in the recording, and the verdict shows why.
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
    /// Called when each replica has served at rest. Returns whether earlier answers were forgotten, so that new ones are needed.
    pub(super) fn settle(&self) -> bool {
        let mut has_risks = false;
        for group in &self.groups {
            let mut history = group.history();
            has_risks |= history.forget_after_first_risk();
            history.is_settled =
                !history.records.iter().any(|it| it.risk.is_some_and(|risk| risk.is_in_doubt));
        }
        has_risks
    }

    /// A restore point must have a skip at a risk only if it has a record that was caused after that skip.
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
    /// Called before the verdict.
    pub(super) fn forget_unsettled(&mut self) {
        if !self.is_settled {
            self.forget_after_first_risk();
        }
    }

    /// Forgets the states and the answers that may have the effect of an undone record. Returns whether there is such a record.
    fn forget_after_first_risk(&mut self) -> bool {
        let Some(first) = self.records.iter().position(|record| record.risk.is_some()) else { return false };
        self.records[first..].iter_mut().for_each(|record| record.states.clear());
        self.reads.retain(|index, _| *index <= first as u64);
        true
    }
}
