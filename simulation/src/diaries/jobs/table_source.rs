//! A source that mirrors an outside table through incomplete updates, and often needs a fresh copy.
//!
//! At step `n`, the outside table has the keys from `n` to before `n + ROWS`. The next step moves the first row to the end,
//! and adds 1 to its value. Some steps are missing from the outside log, so a fresh copy leaves stale rows to delete.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_feeds::sources::{Changes, Connector, KeyedChange, Lost, SourceError, SourceFeed, connect};
use lovebird_feeds::table::Row;
use serde::{Deserialize, Serialize};

use super::setup::Pages;
use crate::feeds::Outside;
use crate::lock;
use crate::mixed::scene::Broken;

pub(super) const TABLE_SOURCE: &str = "moves";
pub(super) const COPIES: &str = "copies";
pub(super) const COPY_GROUPS: u32 = 2;

const ROWS: u64 = 4;
const READ_TIME: Duration = Duration::from_millis(150);
const BATCH_MAX: u64 = 6;

/// The outside log lacks [`GAP_STEPS`] steps after each multiple of this number.
const GAP_EVERY: u64 = 16;
const GAP_STEPS: u64 = 2;

type Change = KeyedChange<String, u64, Position>;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Position {
    step: u64,
    copied_rows: u64,
}

#[derive(Clone)]
pub(super) struct MovingRows {
    outside: Outside,
    state: Arc<Mutex<State>>,
}

struct State {
    step: u64,
    is_closed: bool,
    /// The last gap at which the connector has asked for a fresh copy, until the source releases that position.
    unreleased_gap: Option<u64>,
    /// A source that misses a stored row resets itself, which would hide its mistake.
    needless_reset: Option<Position>,
    /// The step whose update has found a wrong value. The next copy would hide that, too.
    wrong_update: Arc<OnceLock<u64>>,
}

impl MovingRows {
    pub(super) fn new(outside: Outside) -> MovingRows {
        let state = State {
            step: 1,
            is_closed: false,
            unreleased_gap: None,
            needless_reset: None,
            wrong_update: Arc::default(),
        };
        MovingRows { outside, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn source(&self) -> SourceFeed {
        let rows = self.clone();
        connect(TABLE_SOURCE, move || rows.clone()).into_mirror::<Pages>(COPIES)
    }

    /// Whether the connector has asked for a fresh copy that has not begun.
    pub(super) fn awaits_copy(&self) -> bool {
        lock(&self.state).unreleased_gap.is_some()
    }

    /// Makes no further steps, and checks that these are the rows of the outside table.
    pub(super) fn close_and_check(&self, rows: &[Row<String, u64>]) -> Result<(), Broken> {
        let mut state = lock(&self.state);
        state.is_closed = true;
        if let Some(position) = state.needless_reset {
            return Err(format!("the source of a table has reset itself at {position:?}").into());
        }
        if let Some(step) = state.wrong_update.get() {
            return Err(format!("the update of step {step} has found a wrong stored row").into());
        }
        let expected = (state.step..state.step + ROWS).map(|number| (key(number), number / ROWS));
        if rows.iter().map(|row| (row.key.clone(), row.value)).eq(expected) {
            return Ok(());
        }
        Err(format!("the outside table is at step {}, but its copy has {rows:?}", state.step).into())
    }
}

fn key(number: u64) -> String {
    format!("{number:08}")
}

impl State {
    fn read(&mut self, after: Option<Position>, count: u64) -> Result<Changes<Change, Position>, Lost> {
        let start = after.unwrap_or(Position { step: self.step, copied_rows: 0 });
        if start.copied_rows < ROWS {
            let number = start.step + start.copied_rows;
            let put = Change::Put { key: key(number), value: number / ROWS };
            return Ok(Changes::new(vec![put], Position { copied_rows: start.copied_rows + 1, ..start }));
        }

        let gap = start.step.next_multiple_of(GAP_EVERY);
        if start.step == gap {
            self.step = self.step.max(gap + GAP_STEPS);
            self.unreleased_gap = self.unreleased_gap.max(Some(gap));
            return Err(Lost::new("the outside log has a gap").with_fresh_copy());
        }
        let wanted_end = gap.min(start.step + count);
        if !self.is_closed {
            self.step = self.step.max(wanted_end);
        }
        let end = self.step.min(wanted_end);
        let patch = |step: u64| {
            let wrong_update = self.wrong_update.clone();
            Change::patch(key(step), key(step + ROWS), Position { step, ..start }, move |value| {
                if value != step / ROWS {
                    wrong_update.get_or_init(|| step);
                }
                Ok(value + 1)
            })
        };
        Ok(Changes::new((start.step..end).map(patch).collect(), Position { step: end, ..start }).after_copy())
    }
}

impl Connector for MovingRows {
    type Item = Change;
    type Position = Position;

    const REPORTS_END_OF_COPY: bool = true;

    async fn read(
        &mut self,
        after: Option<Position>,
    ) -> Result<Option<Changes<Change, Position>>, SourceError> {
        let count = 1 + runtime::random_u64() % BATCH_MAX;
        let state = self.state.clone();
        let reading = self.outside.call(async move {
            runtime::sleep(READ_TIME).await;
            let changes = lock(&state).read(after, count)?;
            Ok(Some(changes))
        });
        reading.await
    }

    async fn release(&mut self, last: Position) -> Result<(), SourceError> {
        let mut state = lock(&self.state);
        state.unreleased_gap.take_if(|gap| *gap <= last.step);
        if !last.step.is_multiple_of(GAP_EVERY) {
            state.needless_reset = Some(last);
        }
        Ok(())
    }
}
