//! A declared feed, and its settings.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::format::directory::check_name;
use lovebird_core::ports::limits::REQUEST_RECORDS_MAX;

use crate::jobs::VersionId;
use crate::outlets::{Input, Outlet};
use crate::registry::Definition;
use crate::scan::ReadRows;
use crate::view::Progress;
use crate::{FIRST, Kind, Start};

pub(crate) const HOLD_BYTES: u64 = 1 << 30;

/// A source with a destination and a name. Pass it to `NodeBuilder::feed` on all nodes, or to `feeds::run`.
///
/// The name has up to 64 ASCII letters, digits, `-`, `_` and `.`. The cursors belong to the name, so a feed with a new name is a new feed.
#[derive(Clone)]
#[must_use = "a feed does nothing until a node or `feeds::run` has it"]
#[doc(alias("cdc", "outbox", "connector"))]
pub struct Feed {
    pub(crate) name: String,
    pub(crate) definition: Definition,
    pub(crate) start: Start,
    pub(crate) outlet: Arc<dyn Outlet>,
    pub(crate) hold_bytes: u64,
    pub(crate) batch_records: usize,
    pub(crate) timeout: Duration,
    /// Set for a view, which the registry does not know.
    pub(crate) view: Option<Progress>,
    /// Set if the source's state comes in a [scan](crate::scan).
    pub(crate) rows: Option<ReadRows>,
    /// Set for the input of a job.
    pub(crate) job: Option<VersionId>,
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
            definition,
            start,
            outlet,
            hold_bytes: HOLD_BYTES,
            batch_records,
            timeout,
            view,
            rows: None,
            job: None,
            adapt,
        }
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

    /// Checks what needs no cluster. The error is a sentence.
    pub(crate) fn check(&self) -> Result<(), String> {
        let name = &self.name;
        check_name(name, 1, None).map_err(|error| format!("a feed has an {error}"))?;
        for groups in self.definition.names().filter(|groups| *groups != FIRST) {
            check_name(groups, 1, None)
                .map_err(|error| format!("the feed {name} uses groups with an {error}"))?;
        }
        match (&self.definition.kind, self.start) {
            (Kind::Link(_), Start::State) if self.rows.is_some() => Err(format!(
                "the link {name} cannot begin with the rows of a table: make its target a job, or link the table's `events`"
            )),
            (Kind::Link(_), Start::State) => Err(format!(
                "the link {name} cannot begin with a state: let it begin with the first record, or now"
            )),
            (Kind::View, Start::Now) => Err(format!(
                "the view {name} cannot begin now, because it would differ between the nodes: let it begin with a state"
            )),
            _ => Ok(()),
        }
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
