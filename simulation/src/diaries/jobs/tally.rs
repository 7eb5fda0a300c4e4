//! The state machine of the job. Its output names each click, so that a check can tell which one is missing.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird_core::client::Keyed;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use lovebird_feeds::jobs::{Join, Windows};
use lovebird_feeds::table::Change;
use serde::{Deserialize, Serialize};

pub(super) const WINDOW_MS: u64 = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Click {
    pub(super) id: u64,
    pub(super) page: String,
    pub(super) time_ms: u64,
    /// The log index of the page's last write that was acknowledged before this click.
    pub(super) row_version: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Input {
    Click(Click),
    Page(Change<String, u64>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Output {
    pub(super) version: u32,
    pub(super) page: String,
    pub(super) fact: Fact,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Fact {
    Click { id: u64, row: Option<u64>, is_late: bool },
    Window { end_ms: u64, ids: Vec<u64> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Tally {
    version: u32,
    rows: Join<String, u64>,
    windows: Windows<String, Vec<u64>>,
    clicks: BTreeMap<String, u64>,
}

pub(super) fn millis_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl Click {
    pub(super) fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.time_ms)
    }
}

impl Keyed for Click {
    fn key(&self) -> &[u8] {
        self.page.as_bytes()
    }
}

impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::Click(click) => click.key(),
            Input::Page(change) => change.key.as_bytes(),
        }
    }
}

impl Keyed for Output {
    fn key(&self) -> &[u8] {
        self.page.as_bytes()
    }
}

impl Tally {
    pub(super) fn new(version: u32) -> Tally {
        let windows = Windows::tumbling(Duration::from_millis(WINDOW_MS));
        Tally { version, rows: Join::default(), windows, clicks: BTreeMap::new() }
    }
}

impl StateMachine for Tally {
    type Command = Input;
    type Reply = ();
    /// A page. It only chooses the group.
    type Query = String;
    /// The number of clicks of each page, and its row under `row of PAGE`.
    type Answer = BTreeMap<String, u64>;
    type Snapshot = Tally;

    fn apply(&mut self, context: &Context, input: Input) {
        let click = match input {
            Input::Page(change) => return self.rows.update(change),
            Input::Click(click) => click,
        };
        let (time, Click { id, page, .. }) = (click.time(), click);
        *self.clicks.entry(page.clone()).or_default() += 1;
        let is_late = self.windows.add(context, time, page.clone(), |ids| ids.push(id)).is_err();
        let fact = Fact::Click { id, row: self.rows.get(&page).copied(), is_late };
        context.emit(&Output { version: self.version, page, fact });
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.windows.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, page, ids) in self.windows.close(context) {
            let fact = Fact::Window { end_ms: millis_of(window.end), ids };
            context.emit(&Output { version: self.version, page, fact });
        }
    }

    fn query(&self, _: &Context, _: String) -> Self::Answer {
        let rows =
            self.clicks.keys().filter_map(|page| Some((format!("row of {page}"), *self.rows.get(page)?)));
        rows.chain(self.clicks.clone()).collect()
    }

    fn snapshot(&self, _version: u32) -> Tally {
        self.clone()
    }

    fn restore(&mut self, _version: u32, tally: Tally) {
        *self = tally;
    }
}
