//! The program that the nodes run: its topics, its table, the versions of its job, and its sinks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::host::Program;
use lovebird_core::history::Retention;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_feeds::jobs::JobVersion;
use lovebird_feeds::table::{Change, Table, changes};
use lovebird_feeds::{InMemory, Topic, commands};

use super::source::{IMPORT_GROUPS, IMPORTS, Numbers};
use super::table_source::{COPIES, COPY_GROUPS, MovingRows};
use super::tally::{Click, Input, Output, Tally};
use crate::check::Checker;
use crate::feeds::Outside;
use crate::lock;
use crate::plan::Rng;

pub(super) const JOB: &str = "tally";
pub(super) const CLICKS: &str = "clicks";
pub(super) const PAGES: &str = "pages";
/// The topic of the output. It has one group, so its log shows the order of all output.
pub(super) const REPORTS: &str = "reports";
/// The feed of the table's changelog.
pub(super) const MIRROR: &str = "mirror";

pub(super) type Pages = Table<String, u64>;
pub(super) type PageChange = Change<String, u64>;

/// The builds of the program, in the order of their deployment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Build {
    /// Has versions 1 and 2.
    First,
    /// Adds the mirror, and version 3 if the run has it.
    Second,
    /// Drops the deleted version.
    Third,
}

/// What the seed has chosen.
#[derive(Debug)]
pub(super) struct Shape {
    click_groups: u32,
    page_groups: u32,
    /// The number of groups of each version.
    job_groups: Vec<u32>,
    /// The only version that the operators delete.
    pub(super) doomed: u32,
    pub(super) lateness_ms: u64,
    pub(super) idle_after: Option<Duration>,
    /// Whether the output goes to [`REPORTS`], and not to a sink.
    pub(super) has_reports: bool,
    retention: Retention,
    batch_records: usize,
}

pub(crate) struct Setup {
    pub(super) shape: Shape,
    /// What a node gets at its next start.
    pub(super) build: Mutex<Build>,
    outside: Outside,
    pub(super) numbers: Numbers,
    pub(super) moving_rows: MovingRows,
    pub(super) mirror: InMemory<Vec<PageChange>, PageChange>,
    sink: InMemory<(), Output>,
    /// What `sink` has got from all versions, in the order of arrival.
    pub(super) arrived: Arc<Mutex<Vec<Output>>>,
}

impl Setup {
    pub(crate) fn draw(rng: &mut Rng, outside: Outside, checker: &Checker) -> Setup {
        let (versions, first) = (rng.between(2, 4), rng.below(3));
        let shape = Shape {
            click_groups: *rng.one_of(&[1, 2, 2, 3]),
            page_groups: *rng.one_of(&[1, 2]),
            job_groups: (first..first + versions).map(|turn| 1 + turn as u32 % 3).collect(),
            doomed: 1 + rng.below(versions) as u32,
            lateness_ms: *rng.one_of(&[0, 300, 1500]),
            idle_after: rng.once_in(3).then(|| Duration::from_millis(rng.between(100, 1000))),
            has_reports: rng.coin_flip(),
            retention: *rng.one_of(&[
                Retention::forever(),
                Retention::time(Duration::from_hours(1)),
                Retention::bytes(1 << 20),
            ]),
            batch_records: rng.between(1, 4) as usize,
        };
        checker.note(format!("{shape:?}"));
        let arrived = Arc::<Mutex<Vec<Output>>>::default();
        let outputs = arrived.clone();

        Setup {
            shape,
            build: Mutex::new(Build::First),
            numbers: Numbers::new(outside.clone()),
            moving_rows: MovingRows::new(outside.clone()),
            outside,
            mirror: InMemory::new(|changes: &mut Vec<_>, _, change| changes.push(change)),
            sink: InMemory::new(move |(), _, output| lock(&outputs).push(output)),
            arrived,
        }
    }

    /// The versions in the present build.
    pub(super) fn versions(&self) -> Vec<u32> {
        let all = 1..=self.shape.job_groups.len() as u32;
        match *lock(&self.build) {
            Build::First => vec![1, 2],
            Build::Second => all.collect(),
            Build::Third => all.filter(|number| *number != self.shape.doomed).collect(),
        }
    }

    pub(crate) fn add_to(&self, Program { groups: definitions, feeds: plan, .. }: &mut Program) {
        let shape = &self.shape;
        let mut clicks =
            GroupDefinition::new(CLICKS, shape.click_groups, |_: &Group| Topic::<Click>::default());
        clicks.retention = Some(shape.retention);
        definitions
            .extend([clicks, GroupDefinition::new(PAGES, shape.page_groups, |_: &Group| Pages::default())]);
        if shape.has_reports {
            definitions.push(GroupDefinition::new(REPORTS, 1, |_: &Group| Topic::<Output>::default()));
        }
        for number in self.versions() {
            let version = self.version(number);
            let (name, count, make) = version.groups();
            definitions.push(GroupDefinition::new(&name, count, make));
            plan.add_job(&version);
        }
        if *lock(&self.build) != Build::First {
            let sink = self.outside.sink(self.mirror.clone());
            let mirror = changes::<Pages>(PAGES).exactly_once(MIRROR, sink);
            plan.add(mirror.batch_records(shape.batch_records));
        }
        definitions
            .push(GroupDefinition::new(IMPORTS, IMPORT_GROUPS, |_: &Group| Topic::<String>::default()));
        plan.add_source(self.numbers.source());
        definitions.push(GroupDefinition::new(COPIES, COPY_GROUPS, |_: &Group| Pages::default()));
        plan.add_source(self.moving_rows.source());
    }

    fn version(&self, number: u32) -> JobVersion<Tally> {
        let shape = &self.shape;
        let version =
            JobVersion::new(JOB, number, shape.job_groups[number as usize - 1], move || Tally::new(number))
                .stream(commands::<Topic<Click>>(CLICKS), Click::time, |click| Some(Input::Click(click)))
                .table(changes::<Pages>(PAGES), |change| Some(Input::Page(change)))
                .lateness(Duration::from_millis(shape.lateness_ms))
                .idle_after(shape.idle_after.unwrap_or(Duration::MAX));
        if shape.has_reports {
            return version.output_to::<Output>(REPORTS);
        }
        version.output::<Output>("sink", |name, events| {
            events.exactly_once(name, self.outside.sink(self.sink.clone()))
        })
    }
}
