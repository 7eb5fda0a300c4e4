//! Checks the rows of the diaries, and what clients are told about them, across all forks of the history.
//!
//! A restore or a rescue ends a *life*, and the next one begins at an allowed point of an earlier one. Within a life,
//! the first replica that writes a row defines it, and all others must write the same.

mod life;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use lovebird_core::client::{Answered, Committed};
use lovebird_core::format::identity::GroupId;

use crate::diaries::{Action, Cause, Row, Summary};
use crate::mixed::scene::Broken;
use life::Known;
pub(crate) use life::{Ends, Life};

/// No idempotency key expires in less log time.
const KEY_LIFETIME: Duration = Duration::from_hours(1);

pub(crate) struct Lives {
    all: Vec<Life>,
    /// When each cause first arose. A client's command also has its group.
    causes: BTreeMap<Cause, (SystemTime, Option<GroupId>)>,
    /// The commands that were reported as not committed.
    refused: BTreeSet<Cause>,
    numbers: u64,
    forks: u64,
    has_lost_records: bool,
}

/// What was known of a group when an operation began.
#[derive(Clone, Copy)]
pub(crate) struct Ticket {
    group: GroupId,
    forks: u64,
    /// The highest log index that any client had seen.
    pub(crate) seen_index: u64,
}

impl Lives {
    pub(crate) fn new() -> Lives {
        Lives {
            all: vec![Life::default()],
            causes: BTreeMap::new(),
            refused: BTreeSet::new(),
            numbers: 0,
            forks: 0,
            has_lost_records: false,
        }
    }

    /// The number of the present life.
    pub(crate) fn number(&self) -> usize {
        self.all.len() - 1
    }

    pub(crate) fn get(&self, number: usize) -> &Life {
        &self.all[number]
    }

    pub(crate) fn present(&self) -> &Life {
        self.get(self.number())
    }

    pub(crate) fn present_mut(&mut self) -> &mut Life {
        self.all.last_mut().expect("a run begins with a life")
    }

    /// Grows whenever the history may have forked.
    pub(crate) fn forks(&self) -> u64 {
        self.forks
    }

    pub(crate) fn has_lost_records(&self) -> bool {
        self.has_lost_records
    }

    /// Begins the life of a rescued or a reshaped cluster, with all rows of the present one.
    pub(crate) fn go_on(&mut self) -> &mut Life {
        self.forks += 1;
        self.all.push(self.present().clone());
        self.present_mut()
    }

    /// Begins the life of a restored or an empty cluster.
    pub(crate) fn begin(&mut self, life: Life) {
        self.forks += 1;
        self.has_lost_records = true;
        self.all.push(life);
    }

    /// Allows a group to lose its rows after this log index. Its next new row shows how many it has kept.
    pub(crate) fn may_lose(&mut self, group: GroupId, after: u64) {
        self.forks += 1;
        self.has_lost_records = true;
        // A survivor may have an entry that the lost majority had overwritten.
        self.refused.clear();
        self.present_mut().may_lose(group, after);
    }

    pub(crate) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(crate) fn ticket(&self, group: GroupId) -> Ticket {
        Ticket {
            group,
            forks: self.forks,
            seen_index: self.present().groups.get(&group).map_or(0, |it| it.seen_index),
        }
    }

    /// Whether an operation has begun and ended in one history, so that its result can be judged.
    pub(crate) fn is_valid(&self, ticket: Ticket) -> bool {
        ticket.forks == self.forks
            && self.present().groups.get(&ticket.group).is_none_or(|it| it.certain.is_none())
    }

    pub(crate) fn on_send(&mut self, group: GroupId, cause: Cause, now: SystemTime) -> Ticket {
        let is_retry = self.causes.contains_key(&cause);
        self.causes.entry(cause).or_insert((now, Some(group)));
        let ticket = self.ticket(group);
        Ticket { seen_index: if is_retry { 0 } else { ticket.seen_index }, ..ticket }
    }

    /// A replica writes a row.
    pub(crate) fn on_row(&mut self, group: GroupId, row: Row, now: SystemTime) -> Result<(), Broken> {
        let diary = self.present_mut().groups.entry(group).or_default();
        match diary.rows.get(row.position) {
            Some(known) if known.row == row => return Ok(()),
            Some(known) if diary.certain.is_none_or(|certain| row.position < certain) => {
                return Err(format!("{row:?} takes the place of {:?}", known.row).into());
            }
            _ => {}
        }
        if diary.certain.take().is_some() {
            diary.rows.truncate(row.position);
            self.forks += 1;
        }
        let caused_at = self.check_new(group, &row).map_err(|wrong| format!("{row:?} {wrong}"))?;
        self.causes.extend(row.effect().map(|effect| (effect, (now, None))));
        self.present_mut().groups.entry(group).or_default().rows.push(Known {
            row,
            caused_at,
            written_at: now,
        });
        Ok(())
    }

    /// Returns the time of the row's cause.
    fn check_new(&self, group: GroupId, row: &Row) -> Result<SystemTime, &'static str> {
        let life = self.present();
        let (caused_at, sent_to) = *self.causes.get(&row.cause).ok_or("has no cause")?;
        let has_expired = |first: &Row| sent_to.is_some() && row.time >= first.time + KEY_LIFETIME;
        if (row.position, row.before) != (life.rows(group).count(), life.digest(group)) {
            Err("follows rows that no replica has written")
        } else if life.rows(group).last().is_some_and(|last| last.index > row.index || last.time > row.time) {
            Err("has an earlier log index or log time than the row before it")
        } else if sent_to.is_some_and(|sent_to| sent_to != group) {
            Err("was sent to another group")
        } else if self.refused.contains(&row.cause) {
            Err("was reported as not committed")
        } else if life.rows(group).any(|first| first.cause == row.cause && !has_expired(first)) {
            Err("comes twice")
        } else if sent_to.is_none()
            && !life.is_uneven
            && life.known().all(|(_, it)| it.row.effect() != Some(row.cause))
        {
            Err("is the effect of a row that a restore has left out")
        } else if life.abandoned.contains(&(group, row.random)) {
            Err("has the random number of a row after the restore point")
        } else {
            Ok(caused_at)
        }
    }

    pub(crate) fn on_reply(
        &mut self,
        ticket: Ticket,
        cause: Cause,
        committed: &Committed<Row>,
    ) -> Result<(), Broken> {
        if !self.is_valid(ticket) {
            return Ok(());
        }
        let Committed { index, reply } = *committed;
        if (reply.cause, reply.index) != (cause, index) || index <= ticket.seen_index {
            return Err(format!(
                "{cause:?} was sent after log index {}, and gets {committed:?}",
                ticket.seen_index
            )
            .into());
        }
        self.check_reply(ticket.group, reply)
    }

    fn check_reply(&mut self, group: GroupId, reply: Row) -> Result<(), Broken> {
        let life = self.present_mut();
        life.on_seen(group, reply.index);
        if let Cause::Poison(number) = reply.cause {
            life.skips.on_shown(number);
        }
        let has_row = reply.action != Action::Undo && !matches!(reply.cause, Cause::Poison(_));
        let expected =
            if has_row { (reply.position + 1, reply.digest()) } else { (reply.position, reply.before) };
        match life.state_at(group, reply.index) {
            state if state == expected => Ok(()),
            state => {
                Err(format!("the reply {reply:?} does not fit the state {state:?} of its log index").into())
            }
        }
    }

    pub(crate) fn on_refusal(&mut self, ticket: Ticket, cause: Cause) -> Result<(), Broken> {
        if !self.is_valid(ticket) {
            return Ok(());
        }
        self.refused.insert(cause);
        let row = self.present().rows(ticket.group).find(|row| row.cause == cause);
        row.map_or(Ok(()), |row| Err(format!("{row:?} is reported as not committed").into()))
    }

    pub(crate) fn on_answer(
        &mut self,
        ticket: Ticket,
        index_min: u64,
        answered: &Answered<Summary>,
    ) -> Result<(), Broken> {
        if !self.is_valid(ticket) {
            return Ok(());
        }
        let Answered { index, answer } = answered;
        let life = self.present_mut();
        life.on_seen(ticket.group, *index);
        answer.poisons.iter().for_each(|number| life.skips.on_shown(*number));
        match life.state_at(ticket.group, *index) {
            _ if *index < index_min => {
                Err(format!("is answered from log index {index}, below its minimum of {index_min}").into())
            }
            state if state == (answer.rows, answer.digest) => Ok(()),
            state => Err(format!("gets {answered:?}, but that log index has the state {state:?}").into()),
        }
    }

    /// A subscriber gets the output of the last of these records. The others must have been skipped.
    pub(crate) fn on_output(
        &mut self,
        group: GroupId,
        indexes: RangeInclusive<u64>,
        reply: Option<Row>,
        events: &[Row],
    ) -> Result<(), Broken> {
        let rows = events.iter().filter(|row| !matches!(row.cause, Cause::Poison(_)));
        if indexes.is_empty()
            || !rows.eq(self.present().rows(group).filter(|row| indexes.contains(&row.index)))
        {
            return Err(format!(
                "a subscriber gets the wrong events {events:?} for the records {indexes:?} of group {group}"
            )
            .into());
        }
        reply.map_or(Ok(()), |reply| self.check_reply(group, reply))
    }
}
