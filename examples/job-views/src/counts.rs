//! The job: joins each view with its member's profile, and counts the views of each posting by hour and industry.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::feeds::commands;
use lovebird::jobs::{JobVersion, Join, Windows};
use lovebird::tables::{Change, changes};
use lovebird::{Context, Keyed, StateMachine};
use serde::{Deserialize, Serialize};

use crate::model::{Member, Members, View, Views, unix_seconds};

/// The state keeps so many closed hours of each posting. The topic `hours` has all.
const KEPT_HOURS: usize = 7 * 24;

type ByIndustry = BTreeMap<String, u64>;

pub fn version(version: u32) -> JobVersion<Counts> {
    let open = Windows::tumbling(Duration::from_hours(1));
    let empty = Counts { version, members: Join::default(), open, closed: BTreeMap::new() };
    // One group. With more, each would count only the views of its own members.
    JobVersion::new("counts", version, 1, move || empty.clone())
        .stream(commands::<Views>("views"), View::event_time, |view| [Input::View(view)])
        .table(changes::<Members>("members"), |change| [Input::Member(change)])
        .lateness(Duration::from_mins(5))
        .idle_after(Duration::from_mins(30))
        .output_to::<Hour>("hours")
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Counts {
    version: u32,
    members: Join<String, Member>,
    /// By posting, like `closed`.
    open: Windows<u32, ByIndustry>,
    closed: BTreeMap<u32, Report>,
}

#[derive(Serialize, Deserialize)]
pub enum Input {
    View(View),
    Member(Change<String, Member>),
}

/// The counts of one posting.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Report {
    /// By the start of the hour, in Unix seconds.
    pub hours: BTreeMap<u32, ByIndustry>,
    /// The views that came after their hour had closed.
    pub late: u64,
}

/// The output: one closed hour of one posting.
#[derive(Serialize, Deserialize)]
pub struct Hour {
    pub start: u32,
    pub posting: u32,
    pub views: ByIndustry,
    /// The version of the job that has counted it.
    version: u32,
}

impl StateMachine for Counts {
    type Command = Input;
    type Reply = ();
    /// A posting.
    type Query = u32;
    type Answer = Report;
    type Snapshot = Counts;

    fn apply(&mut self, context: &Context, input: Input) {
        let view = match input {
            Input::Member(change) => return self.members.update(change),
            Input::View(view) => view,
        };
        let industry = match self.members.get(&view.member) {
            Some(member) => &member.industry,
            // The bug: version 1 takes for granted that every member has a profile.
            None if self.version == 1 => return,
            None => "unknown",
        };
        let count = |views: &mut ByIndustry| *views.entry(industry.to_owned()).or_default() += 1;
        if self.open.add(context, view.event_time(), view.posting, count).is_err() {
            self.closed.entry(view.posting).or_default().late += 1;
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.open.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, posting, views) in self.open.close(context) {
            let hour = Hour { start: unix_seconds(window.start), posting, views, version: self.version };
            context.emit(&hour);
            let hours = &mut self.closed.entry(posting).or_default().hours;
            hours.insert(hour.start, hour.views);
            if hours.len() > KEPT_HOURS {
                hours.pop_first();
            }
        }
    }

    fn query(&self, _: &Context, posting: u32) -> Report {
        let mut report = self.closed.get(&posting).cloned().unwrap_or_default();
        for (window, views) in self.open.of_key(&posting) {
            report.hours.insert(unix_seconds(window.start), views.clone());
        }
        report
    }

    fn snapshot(&self, _version: u32) -> Counts {
        self.clone()
    }

    fn restore(&mut self, _version: u32, state: Counts) {
        *self = state;
    }
}

/// A view and its member's profile must meet in the same group.
impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::View(view) => view.member.as_bytes(),
            Input::Member(change) => change.key.as_bytes(),
        }
    }
}

/// The topic `hours` has only one group.
impl Keyed for Hour {
    fn key(&self) -> &[u8] {
        b""
    }
}
