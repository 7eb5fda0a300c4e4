//! Knows each row of one cluster and its true times, and judges replicas and restore points by them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use lovebird_core::format::identity::GroupId;

use super::diary::{Cause, Row};
use crate::disasters::Broken;

/// The last log index of each group at a restore point. A group that is not listed has no record.
pub(super) type Ends = BTreeMap<GroupId, u64>;

/// A row, which was committed between its two times.
#[derive(Clone, Copy, Debug)]
struct Known {
    row: Row,
    /// When its command was first sent, or the row of which it is the effect was first written.
    caused_at: SystemTime,
    /// When the first replica wrote it. No client has its reply before that.
    written_at: SystemTime,
}

/// Some rows, each with its group.
type Part = Vec<(GroupId, Known)>;

#[derive(Clone, Default)]
pub(super) struct Oracle {
    groups: BTreeMap<GroupId, Vec<Known>>,
    /// The causes that have no row yet, and when they arose.
    pending: BTreeMap<Cause, SystemTime>,
    /// The random numbers of the rows that restores have left out, each with its group.
    abandoned: BTreeSet<(GroupId, u64)>,
}

impl Oracle {
    /// A client sends a command, perhaps not for the first time.
    pub(super) fn on_send(&mut self, number: u64, now: SystemTime) {
        if self.row_of(Cause::Client(number)).is_none() {
            self.pending.entry(Cause::Client(number)).or_insert(now);
        }
    }

    /// A replica writes a row at this position of its diary.
    pub(super) fn on_row(
        &mut self,
        group: GroupId,
        position: usize,
        row: Row,
        now: SystemTime,
    ) -> Result<(), Broken> {
        let rows = self.groups.entry(group).or_default();
        match rows.get(position) {
            Some(known) if known.row == row => return Ok(()),
            Some(known) => return Err(format!("it writes {row:?} in place of {:?}", known.row).into()),
            None if position > rows.len() => return Err(format!("it has unknown rows before {row:?}").into()),
            None => {}
        }
        if self.abandoned.contains(&(group, row.random)) {
            return Err(format!("{row:?} has the random number of a row after the restore point").into());
        }
        let Some(caused_at) = self.pending.remove(&row.cause) else {
            return Err(format!("{row:?} comes twice, or without its cause").into());
        };
        self.pending.extend(row.effect.map(|effect| (effect, now)));
        rows.push(Known { row, caused_at, written_at: now });
        Ok(())
    }

    pub(super) fn row_of(&self, cause: Cause) -> Option<Row> {
        self.groups.values().flatten().map(|known| known.row).find(|row| row.cause == cause)
    }

    pub(super) fn rows(&self, group: GroupId) -> Vec<Row> {
        self.groups.get(&group).into_iter().flatten().map(|known| known.row).collect()
    }

    /// A timer that has not rung, or an event that the link has not delivered.
    pub(super) fn missing_effect(&self) -> Option<Cause> {
        self.pending.keys().copied().find(|cause| !matches!(cause, Cause::Client(_)))
    }

    /// All rows, in two parts: those within a point, and those after it.
    fn split(&self, ends: &Ends) -> (Part, Part) {
        let all = self.groups.iter().flat_map(|(group, rows)| rows.iter().map(|known| (*group, *known)));
        all.partition(|(group, known)| ends.get(group).is_some_and(|end| known.row.index <= *end))
    }

    /// Whether a point has all rows that were written before `time`.
    pub(super) fn is_complete(&self, ends: &Ends, time: SystemTime) -> bool {
        self.split(ends).1.iter().all(|(_, known)| known.written_at >= time)
    }

    /// Checks that the logs can have had these ends at one instant, which was not after `latest`.
    pub(super) fn check_instant(&self, ends: &Ends, latest: SystemTime) -> Result<(), Broken> {
        let (kept, missing) = self.split(ends);
        let Some((group, newest)) = kept.iter().max_by_key(|(_, known)| known.caused_at) else {
            return Ok(());
        };
        let has = format!("it has {:?} of group {group}", newest.row);
        if let Some((other, older)) = missing.iter().find(|(_, known)| known.written_at <= newest.caused_at) {
            return Err(format!(
                "it is not one instant: {has}, but not the earlier {:?} of group {other}",
                older.row
            )
            .into());
        }
        match newest.caused_at.duration_since(latest) {
            Ok(late) => Err(format!("{has}, whose cause came {late:?} after the point's time").into()),
            Err(_) => Ok(()),
        }
    }

    /// Allows new rows to have the random numbers of abandoned ones.
    pub(super) fn allow_old_seed(&mut self) {
        self.abandoned.clear();
    }

    /// The oracle of a cluster that begins at this point.
    pub(super) fn restored(&self, ends: &Ends) -> Oracle {
        let (kept, missing) = self.split(ends);
        let mut restored = Oracle { abandoned: self.abandoned.clone(), ..Oracle::default() };
        restored.abandoned.extend(missing.iter().map(|(group, known)| (*group, known.row.random)));
        restored
            .pending
            .extend(kept.iter().filter_map(|(_, known)| Some((known.row.effect?, known.written_at))));
        for (group, known) in kept {
            restored.pending.remove(&known.row.cause);
            restored.groups.entry(group).or_default().push(known);
        }
        restored
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const FIRST: Row =
        Row { cause: Cause::Client(1), effect: Some(Cause::Link(1)), index: 1, time: UNIX_EPOCH, random: 7 };
    const SECOND: Row = Row { cause: Cause::Client(2), effect: None, ..FIRST };
    const DELIVERY: Row = Row { cause: Cause::Link(1), effect: None, ..FIRST };

    fn at(second: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(second)
    }

    /// Group 2 writes `FIRST` in second 3, and group 3 writes `next` in second 5.
    fn oracle_with(next: Row, second_sent_at: u64) -> Oracle {
        let mut oracle = Oracle::default();
        oracle.on_send(1, at(1));
        oracle.on_send(2, at(second_sent_at));
        assert!(oracle.on_row(2, 0, FIRST, at(3)).is_ok());
        assert!(oracle.on_row(3, 0, next, at(5)).is_ok());
        oracle
    }

    #[test]
    fn a_point_may_lack_a_concurrent_row_but_not_an_earlier_one() {
        let only_next = Ends::from([(3, 1)]);
        assert!(oracle_with(SECOND, 2).check_instant(&only_next, at(9)).is_ok());
        assert!(oracle_with(SECOND, 2).check_instant(&only_next, at(1)).is_err());
        assert!(oracle_with(SECOND, 4).check_instant(&only_next, at(9)).is_err());
        assert!(oracle_with(DELIVERY, 2).check_instant(&only_next, at(9)).is_err());
    }

    #[test]
    fn a_restored_cluster_repeats_its_rows_and_owes_their_effects_once() {
        let mut oracle = oracle_with(DELIVERY, 2).restored(&Ends::from([(2, 1)]));
        assert!(oracle.on_row(2, 0, FIRST, at(6)).is_ok());
        assert!(oracle.on_row(2, 0, Row { random: 8, ..FIRST }, at(6)).is_err());
        assert_eq!(oracle.missing_effect(), Some(DELIVERY.cause));
        assert!(oracle.on_row(3, 0, DELIVERY, at(6)).is_err());
        assert!(oracle.on_row(3, 0, Row { random: 8, ..DELIVERY }, at(6)).is_ok());
        assert!(oracle.on_row(3, 1, Row { random: 9, ..DELIVERY }, at(6)).is_err());
    }
}
