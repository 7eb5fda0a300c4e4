//! A declared feed, and its settings.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::ports::limits::REQUEST_RECORDS_MAX;

use crate::delivery::dead_letters::DeadLetters;
use crate::delivery::outlets::items::ReadStore;
use crate::delivery::outlets::{Input, Outlet};
use crate::delivery::registry::Definition;
use crate::delivery::scan::ReadRows;
use crate::delivery::view::Progress;
use crate::{Kind, Start};

pub(crate) const HOLD_BYTES: u64 = 1 << 30;

/// A source with a destination and a name. Pass it to `NodeBuilder::feed` on all nodes, or to `feeds::run`.
///
/// The name has up to 64 ASCII letters, digits, `-`, `_` and `.`. The cursors belong to the name, so a feed with a new name is a new feed,
/// unless you call [`Feed::formerly`]. A feed that looks like a renamed one does not begin.
#[derive(Clone)]
#[must_use = "a feed does nothing until a node or `feeds::run` has it"]
#[doc(alias("cdc", "outbox", "connector"))]
pub struct Feed {
    /// The name to which the cursors belong.
    pub(crate) name: String,
    /// The name that operators see, if it is another one.
    pub(crate) new_name: Option<String>,
    /// Whether a new feed begins even if it looks like a renamed one.
    pub(crate) may_repeat: bool,
    pub(crate) definition: Definition,
    pub(crate) start: Start,
    /// Whether [`Start::First`] means the first record that the log still has.
    pub(crate) begins_at_oldest: bool,
    pub(crate) outlet: Arc<dyn Outlet>,
    pub(crate) hold_bytes: u64,
    pub(crate) batch_records: usize,
    pub(crate) timeout: Duration,
    /// Set for a view, which the registry does not know.
    pub(crate) view: Option<Progress>,
    /// Set if the source's state comes in a [scan](crate::delivery::scan).
    pub(crate) rows: Option<ReadRows>,
    /// Set if the source's state comes from its store.
    pub(crate) store: Option<ReadStore>,
    /// Whether the items are the commands that links have brought, with their replies.
    pub(crate) reads_link_replies: bool,
    pub(crate) dead_letters: Option<DeadLetters>,
    /// Changes each input before it is decoded. Only the simulator needs that.
    pub(crate) adapt: Arc<dyn Fn(Input) -> Input + Send + Sync>,
}

impl Feed {
    pub(crate) fn new(name: String, definition: Definition, start: Start, outlet: Arc<dyn Outlet>) -> Feed {
        let batch_records = if matches!(definition.kind, Kind::Link(_)) { 16_384 } else { 1_000 };
        let timeout = Duration::from_secs(60);
        let (view, adapt) = (None, Arc::new(|input| input));
        Feed {
            name,
            new_name: None,
            may_repeat: false,
            definition,
            start,
            begins_at_oldest: false,
            outlet,
            hold_bytes: HOLD_BYTES,
            batch_records,
            timeout,
            view,
            rows: None,
            store: None,
            reads_link_replies: false,
            dead_letters: None,
            adapt,
        }
    }

    /// Says under which name the cluster has first run this feed. The feed then continues where it was, and delivers
    /// nothing twice. Nodes with either name can run side by side.
    ///
    /// Status, metrics and orders use the new name. The cursors keep the first one, and so do
    /// [`SourceId`](crate::SourceId) and the ids of the items. So **keep this call in the program for good**, and after
    /// a further change, still pass the very first name.
    #[doc(alias("rename"))]
    pub fn formerly(self, first_name: impl Into<String>) -> Feed {
        Feed { new_name: Some(self.shown_name().to_owned()), name: first_name.into(), ..self }
    }

    /// Lets a new feed begin although it looks like a renamed one: the cluster knows a feed with the same source, which this program
    /// lacks, and which may have the same destination. If it has, **the destination gets the records twice**. Without this call, the
    /// new feed waits, and its status says why.
    ///
    /// Delete the call once the feed has begun, so that it does not hide a later change of the name.
    pub fn allow_repeats(self) -> Feed {
        Feed { may_repeat: true, ..self }
    }

    /// The name that operators see.
    pub(crate) fn shown_name(&self) -> &str {
        self.new_name.as_ref().unwrap_or(&self.name)
    }

    /// Whether a record has anything for this feed.
    pub(crate) fn has_items(&self, record: &RawRecord) -> bool {
        if self.reads_link_replies { !record.reply.is_empty() } else { self.definition.has_items(record) }
    }

    /// Whether this is a link whose first commands come from a state.
    pub(crate) fn is_link_with_state(&self) -> bool {
        matches!(self.definition.kind, Kind::Link(_)) && self.start == Start::State
    }

    /// Sets how much undelivered log each group keeps for this feed. The default is 1 GiB. A feed that falls further behind is *lost*: it
    /// stops, and says so. The snapshots between the held records take room, too. If `ulimit -n` allows less, a node warns at its start.
    #[doc(alias("retention_pin"))]
    pub fn hold_bytes(self, bytes: u64) -> Feed {
        Feed { hold_bytes: bytes, ..self }
    }

    /// Sets the maximum number of records in a batch, from 1 to 65,536. The default is 1,000, and 16,384 for a link. A batch also ends
    /// after 1 MiB, and never waits for more records.
    pub fn batch_records(self, records: usize) -> Feed {
        Feed { batch_records: records.clamp(1, REQUEST_RECORDS_MAX as usize), ..self }
    }

    /// Sets the time after which a delivery counts as failed, and is dropped. The default is 60 s. A function that takes single items
    /// has at least this time for each.
    pub fn timeout(self, timeout: Duration) -> Feed {
        Feed { timeout, ..self }
    }

    /// The names of all groups that the feed reads or writes.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.definition.names().chain(self.dead_letters.as_ref().map(|letters| &*letters.topic))
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed")
            .field("name", &self.name)
            .field("definition", &self.definition)
            .finish_non_exhaustive()
    }
}
