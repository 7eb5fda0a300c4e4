//! The program that the nodes run: its build, its groups and its feed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use lovebird::host::Program;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Options;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::service::OfBuild;
use lovebird_core::service::on_disk::OnDisk;
use lovebird_feeds::{Batch, Cursor, FIRST, InMemory, Sink, SinkError, SourceId, events, runner};

use super::ledger::{Ledger, Row};
use crate::cluster::groups::NAME;
use crate::disasters::Journal;
use crate::plan::{FIRST_NAMED_GROUP, Rng};

pub(in crate::disasters) struct Setup {
    named_groups: u32,
    /// Number of nodes that hold each named group. `None` stands for all.
    pub(super) replicas: Option<u32>,
    /// The version of the build that a node gets at its next start.
    pub(super) version: AtomicU32,
    pub(super) sink: Option<Arc<EventSink>>,
    snapshot_records: u64,
    applies_in_place: bool,
}

pub(super) struct EventSink {
    events: InMemory<Vec<Row>, Row>,
    pub(super) is_down: AtomicBool,
}

impl Setup {
    pub(in crate::disasters) fn draw(rng: &mut Rng, named_groups: u32, journal: &Journal) -> Setup {
        let (replicas, has_feed) = ((named_groups > 0 && rng.coin_flip()).then_some(2), rng.once_in(4));
        let (version, snapshot_records) = (*rng.one_of(&[1, 1, 1, 2]), *rng.one_of(&[6, 12, 12, 60]));
        journal.note(format!(
            "replicas: {replicas:?}, feed: {has_feed}, version: {version}, records between checkpoints: {snapshot_records}"
        ));
        let events = InMemory::new(|rows: &mut Vec<Row>, _, row| rows.push(row));
        let sink = has_feed.then(|| Arc::new(EventSink { events, is_down: AtomicBool::new(false) }));
        Setup {
            named_groups,
            replicas,
            version: version.into(),
            sink,
            snapshot_records,
            applies_in_place: rng.once_in(4),
        }
    }

    pub(in crate::disasters) fn options(&self, usual: Options) -> Options {
        let Setup { snapshot_records, applies_in_place, .. } = *self;
        Options { snapshot_records, applies_in_place, audit_states_every: Some(40), ..usual }
    }

    pub(in crate::disasters) fn program(&self) -> Program {
        let version = self.version.load(Ordering::Relaxed);
        let mut program = Program::of(move || build(version));
        program.groups.extend((self.named_groups > 0).then(|| self.definition()));
        program.feeds = self.feeds().unwrap_or_default();
        program
    }

    fn definition(&self) -> GroupDefinition {
        let version = self.version.load(Ordering::Relaxed);
        let mut definition = GroupDefinition::new(NAME, self.named_groups, move |_: &Group| build(version));
        definition.replicas = self.replicas;
        definition
    }

    fn feeds(&self) -> Option<runner::Plan> {
        let (mut plan, source) = (runner::Plan::default(), if self.named_groups == 0 { FIRST } else { NAME });
        plan.add(
            events::<OnDisk<Ledger>, Row>(source).exactly_once("sink", self.sink.clone()?).batch_records(7),
        );
        Some(plan)
    }

    /// The events that the sink has got. `None` if no feed reads this group.
    pub(super) fn delivered(&self, group: GroupId) -> Option<Vec<Row>> {
        let number = if self.named_groups == 0 { 0 } else { group.checked_sub(FIRST_NAMED_GROUP)? };
        Some(self.sink.as_ref()?.events.read(number, Vec::clone))
    }
}

fn build(newest: u32) -> OfBuild<OnDisk<Ledger>> {
    OfBuild { service: OnDisk::new(Ledger), newest }
}

impl EventSink {
    fn reach(&self) -> Result<&InMemory<Vec<Row>, Row>, SinkError> {
        if self.is_down.load(Ordering::Relaxed) { Err("the sink is down".into()) } else { Ok(&self.events) }
    }
}

impl Sink<Row> for EventSink {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        self.reach()?.cursor(source).await
    }

    async fn deliver(&self, batch: Batch<Row>) -> Result<(), SinkError> {
        self.reach()?.deliver(batch).await
    }
}
