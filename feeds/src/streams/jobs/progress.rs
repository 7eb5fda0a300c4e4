//! How far one group of a job has come, and which inputs it takes next. All times are nanoseconds since the Unix epoch.
//!
//! **These types are a data format, and these rules decide what a replay computes.** Rename nothing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use lovebird_core::format::position::Position;
use serde::{Deserialize, Serialize};

use crate::delivery::scan::{Scan, passed};

/// The name of a source, and the number of its group.
pub(crate) type LaneId = (String, u32);

/// A place in each of some sources' logs.
pub(crate) type Positions = BTreeMap<LaneId, Position>;

pub(crate) type Lanes = BTreeMap<LaneId, Lane>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The catalog's number of the last order. 0 until the version has begun.
    pub(super) turn: u64,
    pub(super) is_live: bool,
    /// While this is set, the group reads no further.
    cut: Option<Cut>,
    pub(super) lanes: Lanes,
    /// The lowest watermark of the streams. It never goes back.
    pub(super) watermark: u64,
    /// Counts the calls of the user's `apply` and `wake`.
    pub(super) calls: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Lane {
    pub(super) is_table: bool,
    /// That of the lane's feed. It grows with each reset.
    pub(super) epoch: u64,
    pub(super) position: Position,
    pub(super) clock: Clock,
    /// The watermark that the source has reported while it had no record after `position`.
    pub(super) idle_until: u64,
}

/// What the records of one lane say about event time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clock {
    /// The highest event time, less the allowed lateness.
    pub(super) watermark: u64,
    /// How far that was behind the log time of the last record.
    pub(super) behind: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cut {
    pub(super) positions: Positions,
    /// If this is set, the group's watermark comes to stand exactly here.
    pub(super) watermark: Option<u64>,
}

/// Each order is safe to repeat, and has no effect after one of a later turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// The group stops at the cut, or where it is if that is further.
    Stop { turn: u64, cut: Cut },
    /// `lanes` counts only the first time.
    Go { turn: u64, is_live: bool, lanes: Lanes },
}

/// Describes a delivery: it has all inputs for this group from the records after `after`, up to `end`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(super) lane: LaneId,
    pub(super) epoch: u64,
    pub(super) after: u64,
    pub(super) end: Position,
    pub(super) clock: Clock,
    pub(super) idle_until: u64,
    /// The group must first have read its tables up to here.
    pub(super) needs: Positions,
}

/// What a pump knows of one group.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(super) lane: Lane,
    /// Whether a cut or a table keeps the group from taking the lane's next record.
    pub(super) waits: bool,
    /// The lane's place in the cut. The group takes no delivery that ends after it.
    pub(super) limit: Option<Position>,
    /// Whether the group has not got all rows of a table yet.
    pub(super) is_loading: bool,
    pub(super) is_live: bool,
    /// The least [`Clock::behind`] of all lanes.
    pub(super) behind: Option<u64>,
    pub(super) next_timer: Option<u64>,
}

impl Lane {
    pub(super) fn new(is_table: bool, position: Position) -> Lane {
        Lane { is_table, epoch: 0, position, clock: Clock::default(), idle_until: 0 }
    }

    pub(super) fn passed(&self) -> u64 {
        passed(self.position)
    }

    pub(super) fn watermark(&self) -> u64 {
        self.clock.watermark.max(self.idle_until)
    }
}

impl Progress {
    pub(super) fn obey(&mut self, order: Order) {
        match order {
            Order::Go { turn, is_live, lanes }
                if turn > self.turn && (self.turn > 0 || !lanes.is_empty()) =>
            {
                if self.turn == 0 {
                    self.lanes = lanes;
                }
                (self.turn, self.is_live, self.cut) = (turn, is_live, None);
            }
            Order::Stop { turn, mut cut } if turn >= self.turn && self.turn > 0 => {
                let here = Cut {
                    positions: self.lanes.iter().map(|(id, lane)| (id.clone(), lane.position)).collect(),
                    watermark: Some(self.watermark),
                };
                let floor = self.cut.take().filter(|_| turn == self.turn).unwrap_or(here);
                for (id, position) in floor.positions {
                    let place = cut.positions.entry(id).or_insert(position);
                    *place = std::cmp::max_by_key(*place, position, |at| passed(*at));
                }
                cut.watermark = cut.watermark.and(cut.watermark.max(floor.watermark));
                (self.turn, self.cut) = (turn, Some(cut));
            }
            _ => {}
        }
    }

    /// Moves a lane's cursor. Returns the log indexes of the records whose inputs the group takes now.
    pub(super) fn admit(&mut self, span: &Span) -> Option<RangeInclusive<u64>> {
        let (limit, lacks_rows) = (self.limit(&span.lane), self.lacks_rows(&span.needs));
        let is_beyond_cut = limit.is_some_and(|limit| passed(limit) < passed(span.end));
        let lane = self.lanes.get_mut(&span.lane).filter(|_| !lacks_rows && !is_beyond_cut)?;
        if span.epoch > lane.epoch && limit.is_none() {
            (lane.epoch, lane.position) = (span.epoch, Position::new(span.end.log(), 0, 0));
        }
        let before = lane.passed();
        if span.epoch != lane.epoch || !(span.after..=passed(span.end)).contains(&before) {
            return None;
        }
        // A source with new items is no longer idle.
        let earlier = if span.clock == lane.clock { lane.idle_until } else { 0 };
        (lane.position, lane.clock, lane.idle_until) = (span.end, span.clock, span.idle_until.max(earlier));
        Some(before.checked_add(1)?..=lane.passed())
    }

    pub(super) fn advance_watermark(&mut self) {
        let lowest =
            self.lanes.values().filter(|lane| !lane.is_table).map(Lane::watermark).min().unwrap_or(0);
        self.watermark = self.watermark.max(match &self.cut {
            Some(Cut { positions, watermark: Some(at_cut) }) if self.behind(positions).is_none() => *at_cut,
            Some(Cut { watermark: Some(at_cut), .. }) => lowest.min(*at_cut),
            _ => lowest,
        });
    }

    /// A lane that has not reached its place in `positions`.
    pub(super) fn behind(&self, positions: &Positions) -> Option<&LaneId> {
        let is_behind =
            |(id, lane): &(&LaneId, &Lane)| positions.get(*id).is_some_and(|at| lane.passed() < passed(*at));
        self.lanes.iter().find(is_behind).map(|(id, _)| id)
    }

    pub(super) fn receipt(&self, id: &LaneId, needs: &Positions, next_timer: Option<u64>) -> Option<Receipt> {
        let lane = *self.lanes.get(id)?;
        Some(Receipt {
            lane,
            waits: self.limit(id).is_some_and(|limit| lane.passed() >= passed(limit))
                || self.lacks_rows(needs),
            limit: self.limit(id),
            is_loading: self.lanes.values().any(|lane| Scan::of(lane.position).is_some()),
            is_live: self.is_live,
            behind: self.lanes.values().filter_map(|lane| lane.clock.behind).min(),
            next_timer,
        })
    }

    fn limit(&self, id: &LaneId) -> Option<Position> {
        self.cut.as_ref()?.positions.get(id).copied()
    }

    /// A cut takes the ends of the tables after those of the streams. So no record before it needs a row after it.
    fn lacks_rows(&self, needs: &Positions) -> bool {
        needs.iter().any(|(id, end)| {
            let needed = end.index().min(self.limit(id).map_or(u64::MAX, passed));
            self.lanes.get(id).is_some_and(|table| table.passed() < needed)
        })
    }
}
