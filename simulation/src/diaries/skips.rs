//! A skipped command has never been shown, and a command that was shown stays, unless an operator has accepted the risk.

use std::collections::BTreeMap;
use std::time::SystemTime;

use lovebird_core::format::identity::GroupId;

use super::lives::Ends;
use crate::mixed::scene::Broken;

/// What is known of each poisoned command of one life, by its number.
#[derive(Clone, Default)]
pub(crate) struct Skips(BTreeMap<u64, Fate>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Fate {
    pub(crate) group: GroupId,
    pub(crate) index: Option<u64>,
    /// Whether a reply, an answer, a subscriber or a sink has shown its effect.
    is_shown: bool,
    /// When its caller or the operator heard that it is skipped.
    pub(crate) skipped_at: Option<SystemTime>,
    pub(crate) is_risked: bool,
}

impl Skips {
    pub(crate) fn on_send(&mut self, group: GroupId, number: u64) {
        self.0.insert(number, Fate { group, ..Fate::default() });
    }

    /// Does nothing if a fork has taken the command back.
    pub(crate) fn update(&mut self, number: u64, change: impl FnOnce(&mut Fate)) {
        if let Some(fate) = self.0.get_mut(&number) {
            change(fate);
        }
    }

    pub(crate) fn on_shown(&mut self, number: u64) {
        self.update(number, |fate| fate.is_shown = true);
    }

    /// `applied` are the poisoned commands that all replicas of the group have in the end.
    pub(crate) fn check(&self, group: GroupId, applied: &[u64]) -> Result<(), Broken> {
        for (number, fate) in self.0.iter().filter(|(_, fate)| fate.group == group) {
            let wrong = match applied.iter().filter(|it| *it == number).count() {
                0 if fate.is_shown && !fate.is_risked => "was shown, but is undone",
                1 if fate.skipped_at.is_some() => "was skipped, but has taken effect",
                2.. => "has taken effect twice",
                _ => continue,
            };
            return Err(format!("the poisoned command {number} {wrong}: {fate:?}").into());
        }
        Ok(())
    }

    /// Forgets the commands that a group may lose with its majority. The survivors may have missed a skip at a risk.
    pub(super) fn forget_after(&mut self, group: GroupId, last: u64) {
        self.0.retain(|_, fate| {
            fate.group != group || (!fate.is_risked && fate.index.is_some_and(|index| index <= last))
        });
    }

    /// What holds at a restore point, which is not older than `time`. A skip at a risk holds only from its own time on.
    pub(super) fn at(&self, ends: &Ends, time: Option<SystemTime>) -> Skips {
        let mut kept = self.clone();
        kept.0.retain(|_, fate| {
            let is_within = fate.index.zip(ends.get(&fate.group)).is_some_and(|(index, end)| index <= *end);
            is_within && (!fate.is_risked || fate.skipped_at < time)
        });
        kept
    }
}
