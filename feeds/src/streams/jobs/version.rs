//! What a program declares of a job.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use lovebird_core::client::{Client, Keyed};
use lovebird_core::format::codec::Data;
use lovebird_core::format::directory::{GROUPS_MAX, check_name};
use lovebird_core::groups::Group;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::on_disk::{DiskStateMachine, OnDisk};
use lovebird_core::service::state_machine::{Snapshot, StateMachine};
use lovebird_core::service::{Erased, Service, text};

use super::catalog::Refusal;
use super::input::route;
use super::late::LateCounter;
use super::machine::{Answer, AnyJob, JobQuery, Query};
use super::on_disk::image::{self, RewriteImage};
use super::on_disk::machine::StoredJob;
use super::pipe::JobOutlet;
use super::{DiskJob, ErasedJob, Job, JobStore, VersionId};
use crate::delivery::feed::HOLD_BYTES;
use crate::delivery::registry::Definition;
use crate::services::table::Change;
use crate::services::topic::Topic;
use crate::{Feed, ItemId, Kind, Source, Start, events};

/// Maximum length of one group's answer in a comparison.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// One version of a job: its state machine `S`, its inputs and its outputs. Pass it to `NodeBuilder::job` on all nodes. [`Job`] says how `S` runs.
///
/// Each input becomes commands of `S`, and each command goes to the group of its key: exactly once, and in order for each source group.
/// The functions must always return the same for the same item. To change them, or the inputs, add a version with a new number.
#[must_use = "a job does nothing until a node has it"]
#[doc(alias("stream_processor"))]
pub struct JobVersion<S> {
    settings: Settings,
    count: u32,
    make: MakeService,
    /// Only a version on disk has this.
    rewrite_image: Option<RewriteImage>,
    /// One for each group.
    late: Vec<LateCounter>,
    machine: PhantomData<fn() -> S>,
    /// Each input, and whether it is a table.
    inputs: Vec<(MakeFeed, bool)>,
    outputs: Vec<Feed>,
    hold_bytes: u64,
    allows_partial_input: bool,
    replaced_jobs: Vec<String>,
}

type MakeService = Arc<dyn Fn(LateCounter) -> Erased + Send + Sync>;
type MakeFeed = Arc<dyn Fn(Settings) -> Feed + Send + Sync>;

/// What the pumps of a version need.
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) id: VersionId,
    pub(super) lateness: Duration,
    pub(super) idle_after: Duration,
    pub(super) tables: Vec<Definition>,
}

/// Reads a query from a text. The future asks one group, and returns its answer as a text.
type Ask = fn(Client<AnyJob>, &str) -> Result<BoxFuture<'static, Result<String, Refusal>>, String>;

/// A version without its types.
pub(crate) struct Declared {
    pub(super) id: VersionId,
    /// Each source, and whether it is a table.
    pub(super) sources: Vec<(Definition, bool)>,
    /// The names of the feeds of its output, without the views.
    pub(super) outputs: Vec<String>,
    pub(super) ask: Ask,
    pub(super) rewrite_image: Option<RewriteImage>,
    pub(super) late: Vec<LateCounter>,
    /// Whether it begins even if its streams have deleted records.
    pub(super) allows_partial_input: bool,
    pub(super) replaced_jobs: Vec<String>,
    /// Why it cannot run.
    fault: Option<&'static str>,
}

impl<S: DiskStateMachine<Command: Keyed, Store: JobStore>> JobVersion<DiskJob<S>> {
    /// Like [`JobVersion::new`], for a state machine whose state is in a store. Other versions of the job may be in memory.
    ///
    /// The table `lovebird_job` in the store belongs to the library. One transaction holds many inputs, so `S` must
    /// never roll it back.
    pub fn on_disk(
        job: impl Into<String>,
        version: u32,
        count: u32,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        let make = move |late| OnDisk::new(StoredJob { machine: make(), late }).erase();
        JobVersion {
            rewrite_image: Some(image::rewrite::<S::Store>),
            ..Self::of_service(job.into(), version, count, Arc::new(make))
        }
    }
}

impl<S: StateMachine<Command: Keyed>> JobVersion<S> {
    /// Declares the version with this number, in `count` groups. Their name is that of the job and the number, such as `counts.v1`.
    ///
    /// The lowest version of a new job begins by itself, unless a stream has already deleted records. A later one waits for an operator.
    pub fn new(
        job: impl Into<String>,
        version: u32,
        count: u32,
        make: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        Self::of_service(job.into(), version, count, Arc::new(move |late| Job::new(make(), late).erase()))
    }

    fn of_service(job: String, number: u32, count: u32, make: MakeService) -> Self {
        let id = VersionId { job, number };
        let settings =
            Settings { id, lateness: Duration::ZERO, idle_after: Duration::from_secs(5), tables: Vec::new() };
        JobVersion {
            settings,
            count,
            make,
            rewrite_image: None,
            late: (0..count.min(GROUPS_MAX)).map(|_| LateCounter::default()).collect(),
            machine: PhantomData,
            inputs: Vec::new(),
            outputs: Vec::new(),
            hold_bytes: HOLD_BYTES,
            allows_partial_input: false,
            replaced_jobs: Vec::new(),
        }
    }

    /// Reads the commands or events of a source. `time` returns an item's event time.
    ///
    /// No two inputs may have the same source. To join a stream with itself, let one input return the commands for both sides.
    pub fn stream<G: Service, T: Send + 'static, I: IntoIterator<Item = S::Command>>(
        self,
        source: Source<G, T>,
        time: impl Fn(&T) -> SystemTime + Send + Sync + 'static,
        map: impl Fn(T) -> I + Send + Sync + 'static,
    ) -> Self {
        self.input(source, false, move |_, item| Some(time(item)), move |_, item| map(item))
    }

    /// Like [`JobVersion::stream`], for items without a time. Their event time is the log time of their record, which `map` gets, too.
    pub fn stream_by_log_time<G: Service, T: Send + 'static, I: IntoIterator<Item = S::Command>>(
        self,
        source: Source<G, T>,
        map: impl Fn(SystemTime, T) -> I + Send + Sync + 'static,
    ) -> Self {
        self.input(source, false, |id, _| Some(id.time()), move |id, item| map(id.time(), item))
    }

    /// Reads the rows and then the changes of a table, for a [`Join`](super::Join). The streams wait for it, and it has no watermark.
    ///
    /// The timers of a job that reads only tables therefore never fire.
    pub fn table<G: Service, K: Send + 'static, V: Send + 'static, I: IntoIterator<Item = S::Command>>(
        self,
        changes: Source<G, Change<K, V>>,
        map: impl Fn(Change<K, V>) -> I + Send + Sync + 'static,
    ) -> Self {
        self.input(changes, true, |_, _| None, move |_, change| map(change))
    }

    /// Sets how far a source group's watermark stays behind its highest event time. The default is zero.
    pub fn lateness(mut self, lateness: Duration) -> Self {
        self.settings.lateness = lateness;
        self
    }

    /// Sets the time without items after which a source group reports that it is idle. The default is 5 s. With [`Duration::MAX`], only
    /// items advance the watermarks.
    pub fn idle_after(mut self, time: Duration) -> Self {
        self.settings.idle_after = time;
        self
    }

    /// Sets [`Feed::hold_bytes`] for the inputs. The log that the sources have when the version begins comes on top.
    pub fn hold_bytes(self, hold_bytes: u64) -> Self {
        JobVersion { hold_bytes, ..self }
    }

    /// Lets this version begin even if its streams have already deleted records, so that its results lack them. Its
    /// status and its metrics do not count them as [missed](super::VersionStatus::missed_records). You can add this call
    /// to a version that already runs.
    ///
    /// If you recreate the group `lovebird.jobs`, a version forgets where it began. Without this call, it then counts all deleted
    /// records as missed.
    pub fn allow_partial_input(self) -> Self {
        JobVersion { allows_partial_input: true, ..self }
    }

    /// Keeps this version from beginning if one of its streams has already deleted records. This is the default. The version then waits,
    /// and its [status](super::VersionStatus::trouble) names the stream. To begin it with the remaining records, call
    /// [`JobOperator::reprocess_kept`](super::JobOperator::reprocess_kept).
    ///
    /// A version that has begun goes on. Of this call and [`JobVersion::allow_partial_input`], the later one counts.
    pub fn refuse_late_start(self) -> Self {
        JobVersion { allows_partial_input: false, ..self }
    }

    /// Says that this job takes the place of another one, usually to fill a new table with corrected results. Unlike a new version, a
    /// new job emits its output for all past input. Both jobs run until an operator deletes the other one.
    ///
    /// While this version is live, [`JobOperator::delete`](super::JobOperator::delete) also takes the live version of `job`.
    #[doc(alias("backfill", "supersedes"))]
    pub fn replaces(mut self, job: impl Into<String>) -> Self {
        self.replaced_jobs.push(job.into());
        self
    }

    /// Appends the events to a topic, each once. Give all versions the same topic: its readers then notice no switch.
    pub fn output_to<E: Data + Keyed>(self, topic: &str) -> Self {
        // The name follows from the source and the target, so the link has never had another one.
        self.output(&format!("to-{topic}"), |name, events: Source<_, E>| {
            events.link::<Topic<E>, _>(name, topic, Some).allow_repeats()
        })
    }

    /// Adds any feed of the events. `feed` gets its name, such as `counts.v1.mail`, and its source. Each version has a feed of its own, whose
    /// first batch is a [beginning](crate::Batch::is_beginning).
    pub fn output<E: Data>(
        mut self,
        name: &str,
        feed: impl FnOnce(String, Source<Job<S>, E>) -> Feed,
    ) -> Self {
        let id = &self.settings.id;
        self.outputs.push(feed(format!("{id}.{name}"), events(id.to_string())));
        self
    }

    fn input<G: Service, T: Send + 'static, I: IntoIterator<Item = S::Command>>(
        mut self,
        source: Source<G, T>,
        is_table: bool,
        time: impl Fn(ItemId, &T) -> Option<SystemTime> + Send + Sync + 'static,
        map: impl Fn(ItemId, T) -> I + Send + Sync + 'static,
    ) -> Self {
        let route = route::<S, T, I>(source.decoder.clone(), time, map);
        let make: MakeFeed = Arc::new(move |settings| {
            let name = settings.id.feed_from(&source.name);
            let kind = Kind::Link(settings.id.to_string());
            source.clone().feed(name, kind, |_| {
                Arc::new(JobOutlet { settings, source: source.name.clone(), route: route.clone() })
            })
        });
        let table = is_table.then(|| make(self.settings.clone()).definition);
        self.settings.tables.extend(table);
        self.inputs.push((make, is_table));
        self
    }
}

impl<S: StateMachine> JobVersion<S> {
    /// The name of the job.
    #[doc(hidden)]
    pub fn job_name(&self) -> &str {
        &self.settings.id.job
    }

    /// The arguments for `NodeBuilder::groups`.
    #[doc(hidden)]
    pub fn groups(&self) -> (String, u32, impl Fn(&Group) -> ErasedJob<S> + Send + Sync + use<S>) {
        let make = self.make.clone();
        let late = self.late.clone();
        let make = move |group: &Group| {
            ErasedJob(make(late.get(group.number as usize).cloned().unwrap_or_default()), PhantomData)
        };
        (self.settings.id.to_string(), self.count, make)
    }

    /// Whether [`JobVersion::on_disk`] has declared it.
    #[doc(hidden)]
    pub fn is_on_disk(&self) -> bool {
        self.rewrite_image.is_some()
    }

    /// Returns the version, and all its feeds.
    pub(crate) fn declare(&self) -> (Declared, Vec<Feed>) {
        let (id, mut feeds, mut sources) = (self.settings.id.clone(), self.outputs.clone(), Vec::new());
        let mut fault = (self.count == 0 || self.inputs.is_empty())
            .then_some("it needs at least one group and one input");
        for (make, is_table) in &self.inputs {
            let feed = make(self.settings.clone());
            match (is_table, feed.start, feed.rows) {
                (true, Start::State, Some(_)) | (false, Start::First, None) => {}
                (true, ..) => fault = Some("the source of `table` must be `tables::changes`, as it is"),
                (false, ..) => {
                    fault = Some(
                        "a stream begins with the oldest record: its source must be `commands` or `events`, without `starting_…`",
                    )
                }
            }
            sources.push((feed.definition.clone(), *is_table));
            // The job's groups know where each lane begins. An input cannot be renamed.
            feeds.push(Feed { start: Start::First, may_repeat: true, hold_bytes: self.hold_bytes, ..feed });
        }
        if sources.iter().map(|(source, _)| &source.source).collect::<BTreeSet<_>>().len() < sources.len() {
            fault = Some("it reads a source twice: let one input return all commands for an item");
        }
        let outputs =
            self.outputs.iter().filter(|feed| feed.view.is_none()).map(|feed| feed.name.clone()).collect();
        (
            Declared {
                id,
                sources,
                outputs,
                ask: ask::<S>,
                rewrite_image: self.rewrite_image,
                late: self.late.clone(),
                allows_partial_input: self.allows_partial_input,
                replaced_jobs: self.replaced_jobs.clone(),
                fault,
            },
            feeds,
        )
    }
}

impl Declared {
    /// The error is a sentence.
    pub(crate) fn check(&self, all: &[Arc<Declared>]) -> Result<(), String> {
        check_name(&self.id.job, 1, None).map_err(|error| format!("a job has an {error}"))?;
        let is_read = |other: &Arc<Declared>| {
            self.sources.iter().any(|(source, _)| source.source == other.id.to_string())
        };
        let fault = match () {
            () if all.iter().filter(|other| other.id == self.id).count() > 1 => {
                Some("two versions have this number")
            }
            () if all.iter().any(is_read) => {
                Some("it reads a single version of a job: read the topic of that job's `output_to`")
            }
            () if self.replaced_jobs.contains(&self.id.job) => {
                Some("it replaces its own job: `replaces` takes the name of another job")
            }
            () => self.fault,
        };
        fault.map_or(Ok(()), |fault| Err(format!("the job {} cannot run: {fault}", self.id)))
    }
}

fn ask<S: StateMachine>(
    group: Client<AnyJob>,
    query: &str,
) -> Result<BoxFuture<'static, Result<String, Refusal>>, String> {
    let query = JobQuery(Query::Always(text::parse::<S::Query>(query)?));
    Ok(Box::pin(async move {
        let mut text = Vec::new();
        match group
            .retyped::<Job<S>>()
            .query(query, Read::Linearizable)
            .await
            .map(|answered| answered.answer.0)
        {
            Ok(Answer::Value(answer))
                if answer.describe(&mut text).is_ok() && text.len() <= ANSWER_BYTES_MAX =>
            {
                Ok(String::from_utf8_lossy(&text).into_owned())
            }
            Ok(_) => Err(Refusal::Final(format!(
                "an answer cannot be shown in {ANSWER_BYTES_MAX} bytes: ask for less"
            ))),
            Err(error) if error.is_retryable() => Err(error.to_string().into()),
            Err(error) => Err(Refusal::Final(error.to_string())),
        }
    }))
}

impl<S> Clone for JobVersion<S> {
    fn clone(&self) -> Self {
        let JobVersion { settings, make, inputs, outputs, .. } = self;
        JobVersion {
            settings: settings.clone(),
            make: make.clone(),
            late: self.late.clone(),
            inputs: inputs.clone(),
            outputs: outputs.clone(),
            replaced_jobs: self.replaced_jobs.clone(),
            ..*self
        }
    }
}

impl<S> fmt::Debug for JobVersion<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobVersion").field("settings", &self.settings).finish_non_exhaustive()
    }
}
