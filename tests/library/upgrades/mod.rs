//! Data and nodes of earlier releases, and clusters whose nodes run different builds.

/// Defines the ledger's `query` with the signature that this version needs.
macro_rules! query {
    ($this:ident, $answer:expr) => {
        fn query(&$this, _: &Context, (): ()) -> Vec<Line> {
            $answer
        }
    };
}

/// Defines the ledger's `snapshot` and `restore` with the signatures that this version needs.
macro_rules! snapshot_methods {
    () => {
        fn snapshot(&self, _version: u32) -> Vec<Line> {
            self.0.clone()
        }

        fn restore(&mut self, _version: u32, snapshot: Vec<Line>) {
            self.0 = snapshot;
        }
    };
}

#[path = "fixtures/0.1/ledger.rs"]
mod ledger;

/// The items of `lovebird-core` that the ledger uses.
pub mod core {
    pub(crate) use lovebird_core::format::codec::{Bincode, Codec};
    pub(crate) use lovebird_core::format::record::{Number, push_record};
    pub(crate) use lovebird_core::format::reply::{Reply, replies};
    pub(crate) use lovebird_core::ports::transport::{
        Endpoint, Outcome, ProposalKind, ProposeOpen, ProposeRequest,
    };
    pub(crate) use lovebird_core::session::{Opened, Opening, Order};
}

mod builds;
mod trees;

mod old_backup;
mod old_directories;
mod old_leader;
mod service_versions;
