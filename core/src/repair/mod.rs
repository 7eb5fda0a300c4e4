//! Mends damaged files with copies from the other nodes.
//!
//! A replica has two parts. Its **log and its vote** are promises to the other members, and must never shrink. Its **state and snapshots**
//! only follow from committed entries, so any sound member can replace them at any time.
//!
//! | damage | repair | needs | module |
//! |---|---|---|---|
//! | in the log of a running node | borrow the damaged entries, and leave the damaged segments | a copy, or the node's own state | `files`, `node::scrub` |
//! | a snapshot or the metadata of a running node | write it again from memory | nothing | `node::scrub` |
//! | a snapshot, at the start | use an older one, or borrow one | one running replica | `files` |
//! | the store of a state on disk, at the start | apply the whole log, or borrow an image | one running replica | `store` |
//! | the store of a running replica | borrow an image | one running replica | `instance::healer` |
//! | a store that takes the room for its replacement | delete it first | a majority of intact stores | `room` |
//! | the state in memory | borrow a snapshot, and apply the log after it | a majority | `instance::rebuild` |
//! | entries of a log that does not open | borrow them; the checksum of their write must match again | a copy | `refused` |
//! | anything else that prevents the start | move all data aside, and replace the disk | a majority of each group | `refused` |
//!
//! # Invariants
//!
//! 1. A replica keeps its id only if it keeps its vote and the end of its log. Otherwise it becomes a new member, which neither votes nor
//!    counts until it has caught up.
//! 2. A repair deletes only what has a good copy on the same disk. It moves all else aside. The one exception is in `room`.

pub(crate) mod lenders;
pub(crate) mod files;
pub(crate) mod store;
pub(crate) mod room;
mod refused;

use std::fmt;
use std::sync::Arc;

use crate::ports::medium::{Medium, Receipts};
use crate::ports::runtime::{self, Signal};
pub use refused::RefusedNode;

/// What a node needs to repair itself.
pub struct Repairs {
    /// The node's files.
    pub medium: Arc<dyn Medium>,
    /// Whether the node scrubs and repairs without an operator.
    pub is_automatic: bool,
    /// The result of [`RefusedNode::mend`], if the last attempt to start has failed.
    pub mended: Option<Vec<String>>,
}

impl fmt::Debug for Repairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Repairs").field("is_automatic", &self.is_automatic).finish_non_exhaustive()
    }
}

/// The [`Repairs`] of a running node. All its groups share this.
pub(crate) struct Upkeep {
    pub(crate) medium: Arc<dyn Medium>,
    pub(crate) is_automatic: bool,
    /// Raised when a read of the log has failed.
    pub(crate) failed_reads: Arc<Signal>,
    /// The receipts that the last run has saved.
    pub(crate) receipts: Receipts,
    /// Those that it has noted before each reply, without a sync.
    pub(crate) latest_receipts: Receipts,
}

impl Upkeep {
    pub(crate) async fn open(Repairs { medium, is_automatic, .. }: Repairs) -> Arc<Upkeep> {
        let mut upkeep = Upkeep {
            medium,
            is_automatic,
            failed_reads: Arc::default(),
            receipts: Receipts::new(),
            latest_receipts: Receipts::new(),
        };
        upkeep.receipts = upkeep.on_disk(|medium| medium.load_receipts()).await;
        upkeep.latest_receipts = upkeep.medium.latest_receipts();
        Arc::new(upkeep)
    }

    /// Runs a job on a thread that may wait for the disk.
    pub(crate) async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&dyn Medium) -> T + Send + 'static,
    ) -> T {
        let medium = self.medium.clone();
        runtime::blocking(move || job(&*medium)).await
    }
}

/// What to mend before a replica opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mend {
    Nothing,
    /// Damaged entries, and a damaged or missing snapshot.
    Files,
    /// The files, and the store of a state on disk.
    Store,
    /// The files, and the state in any case.
    State,
}

/// The advice after damage that the running nodes cannot repair.
pub(crate) const WAYS_OUT: &str = "Start the nodes that are down, and this one again. If they are damaged or lost, too, stop all \
                        nodes, and run `lovebird rescue` with one `--data` for each data directory, including the damaged ones";
