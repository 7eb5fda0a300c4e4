//! What a program declares of a source.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::FutureExt;
use lovebird_core::client::{Keyed, group_of_command};
use lovebird_core::format::codec::Data;
use lovebird_core::format::directory::check_name;
use lovebird_core::service::Service;

use super::reader::{MakeReader, Output, decode_position, erase};
use super::retained::{Measure, Meter};
use super::target::{Target, encode_step};
use super::{Connector, KeyedChange, RowChange, SourceError};
use crate::services::table::key::encoded;
use crate::services::table::{AnyTable, Step, TableKey};
use crate::{FIRST, Topic};

/// Declares a source. `make` creates a connector whenever a node takes the source over, and after each error.
///
/// The name follows the rules for that of a [`Feed`](crate::Feed). The position belongs to the name.
pub fn connect<C: Connector>(
    name: impl Into<String>,
    make: impl Fn() -> C + Send + Sync + 'static,
) -> Incoming<C> {
    Incoming { name: name.into(), make: Arc::new(make), meter: None }
}

/// A source that has no target yet.
///
/// Each command enters its group **exactly once**, in the order of the items. It counts as one
/// [of a link](lovebird_core::service::context::Context::is_from_link), so nobody waits for its reply.
#[must_use = "a source needs a target"]
pub struct Incoming<C> {
    name: String,
    make: Arc<dyn Fn() -> C + Send + Sync>,
    meter: Option<Arc<Meter>>,
}

/// A source with its target. Pass it to `NodeBuilder::source` on all nodes.
#[derive(Clone)]
#[must_use = "a source does nothing until a node has it"]
pub struct SourceFeed {
    pub(crate) name: String,
    pub(super) target: Target,
    pub(super) make_reader: MakeReader,
    pub(super) reports_end_of_copy: bool,
    pub(super) meter: Option<Arc<Meter>>,
    pub(super) idle_reads: Arc<AtomicU64>,
}

impl<C: Connector> Incoming<C> {
    /// Shows operators how many bytes the outside system retains for this source, such as a database's log.
    ///
    /// `measure` gets the stored position, which may be slightly outdated. One node calls it every 10 s, also while the
    /// source is paused, failing or lost. Any node may call it when an operator asks for the status. An error is logged,
    /// and does not stop the source.
    pub fn with_retained_bytes<F>(self, measure: impl Fn(C::Position) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<u64, SourceError>> + Send + 'static,
    {
        let measure: Measure = Arc::new(move |position| {
            let measuring = decode_position(&position).map(&measure);
            async move { measuring?.await }.boxed()
        });
        Incoming { meter: Some(Arc::new(Meter::new(measure))), ..self }
    }

    /// Proposes the commands that `map` returns to the groups of `target`, each to the group of its key.
    pub fn into_groups<G: Service<Proposal: Keyed>, I: IntoIterator<Item = G::Proposal>>(
        self,
        target: impl Into<String>,
        map: impl Fn(C::Item) -> I + Send + Sync + 'static,
    ) -> SourceFeed {
        self.feed(Target::keyed::<G>(target.into()), move |item, output| {
            map(item).into_iter().try_for_each(|command| push_keyed::<G>(output, &command))
        })
    }

    /// Like [`Incoming::into_groups`], into the first state machine. Its commands need no key.
    pub fn into_first<G: Service, I: IntoIterator<Item = G::Proposal>>(
        self,
        map: impl Fn(C::Item) -> I + Send + Sync + 'static,
    ) -> SourceFeed {
        self.feed(Target::first::<G>(), move |item, output| {
            map(item).into_iter().try_for_each(|command| output.push::<G>(0, &command))
        })
    }

    /// Appends the items that `map` returns to a topic.
    pub fn into_topic<I: IntoIterator<Item: Data + Keyed>>(
        self,
        topic: impl Into<String>,
        map: impl Fn(C::Item) -> I + Send + Sync + 'static,
    ) -> SourceFeed {
        self.into_groups::<Topic<I::Item>, I>(topic, map)
    }

    /// Creates a connector, so that a test can call it without a cluster.
    pub fn connector(&self) -> C {
        (self.make)()
    }

    fn feed(
        self,
        target: Target,
        map: impl Fn(C::Item, &mut Output) -> Result<(), String> + Send + Sync + 'static,
    ) -> SourceFeed {
        let make_reader = erase(self.make, Arc::new(map));
        SourceFeed {
            name: self.name,
            target,
            make_reader,
            reports_end_of_copy: C::REPORTS_END_OF_COPY,
            meter: self.meter,
            idle_reads: Arc::default(),
        }
    }
}

impl<R, C: Connector<Item = RowChange<R>>> Incoming<C> {
    /// Keeps a table equal to the outside one. `split` returns the key and the value of a row. No two rows may have
    /// the same key.
    ///
    /// Let no client write to this table: **a truncate and a reset delete all rows that the outside table lacks**. A node refuses a
    /// second source or a link into it.
    pub fn into_table<T: AnyTable>(
        self,
        table: impl Into<String>,
        split: impl Fn(R) -> (T::Key, T::Value) + Send + Sync + 'static,
    ) -> SourceFeed {
        self.feed(Target::table::<T::Key, T::Value>(table.into()), move |change, output| {
            let mut write = |key, value| push_step::<T::Key, T::Value>(output, &Step::of_change(key, value));
            match change {
                RowChange::Insert(row) => {
                    let (key, value) = split(row);
                    write(key, Some(value))
                }
                RowChange::Update { before, after } => {
                    let (old_key, _) = split(before);
                    let (key, value) = split(after);
                    if encoded(&old_key) != encoded(&key) {
                        write(old_key, None)?;
                    }
                    write(key, Some(value))
                }
                RowChange::Delete(row) => write(split(row).0, None),
                RowChange::Truncate => {
                    output.clear_table();
                    Ok(())
                }
            }
        })
    }
}

impl<K: TableKey, V: Data, P: Data, C: Connector<Item = KeyedChange<K, V, P>, Position = P>> Incoming<C> {
    /// Like [`Incoming::into_table`], for an outside table that reports only the key of an old row. An
    /// [incomplete update](KeyedChange::patch) is completed from the stored row, so the table gets only whole rows.
    pub fn into_mirror<T: AnyTable<Key = K, Value = V>>(self, table: impl Into<String>) -> SourceFeed {
        self.feed(Target::table::<K, V>(table.into()), KeyedChange::add_to)
    }
}

fn push_keyed<G: Service<Proposal: Keyed>>(output: &mut Output, command: &G::Proposal) -> Result<(), String> {
    let group = group_of_command(command, output.groups).map_err(|error| error.to_string())?;
    output.push::<G>(group, command)
}

fn push_step<K: TableKey, V: Data>(output: &mut Output, step: &Step<K, V>) -> Result<(), String> {
    output.commands.push(encode_step(step, output.groups)?);
    Ok(())
}

impl SourceFeed {
    /// The name of the source.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// How often this value and its clones have found nothing to read, with all earlier changes delivered.
    #[doc(hidden)]
    pub fn idle_reads(&self) -> u64 {
        self.idle_reads.load(Ordering::Relaxed)
    }

    pub(crate) fn target_name(&self) -> &str {
        &self.target.name
    }

    /// Whether a truncate or a reset deletes all rows of the target that the outside table lacks.
    pub(crate) fn owns_target(&self) -> bool {
        self.target.is_table()
    }

    /// Checks what needs no cluster. The error is a sentence.
    pub(crate) fn check(&self) -> Result<(), String> {
        check_name(&self.name, 1, None).map_err(|error| format!("a source has an {error}"))?;
        if self.target.name != FIRST {
            check_name(&self.target.name, 1, None)
                .map_err(|error| format!("the target of the source {} has an {error}", self.name))?;
        }
        Ok(())
    }
}

impl<C> fmt::Debug for Incoming<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming").field("name", &self.name).finish_non_exhaustive()
    }
}

impl fmt::Debug for SourceFeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceFeed").field("name", &self.name).finish_non_exhaustive()
    }
}
