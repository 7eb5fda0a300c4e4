//! Jobs whose state is in a store.
//!
//! Beside the user's tables, the store has one map of bytes for the library. **Its entries are a data format.**
//!
//! | key | value |
//! |---|---|
//! | `p` | the group's progress and its next timer |
//! | `j`, the encoded name of a [`DiskJoin`], the encoded key of a row | the row in CBOR |

mod join;
pub(super) mod image;
pub(super) mod machine;

use std::convert::Infallible;
use std::fmt;
use std::marker::PhantomData;

use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{DiskStateMachine, NoSnapshot, Result, Store};
use lovebird_core::service::state_machine::StateMachine;

pub use join::DiskJoin;

/// Reads the map of bytes that the library keeps in the store of a job. Return an error only if the store fails.
pub trait ReadJobEntries {
    /// The value of a key. A transaction sees its own changes.
    fn job_entry(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;
}

/// Changes that map.
pub trait WriteJobEntries: ReadJobEntries {
    /// Creates the empty map in a new store.
    fn create_job_entries(&self) -> Result<()>;

    /// Gives a key a value, or removes the key.
    fn set_job_entry(&self, key: &[u8], value: Option<&[u8]>) -> Result<()>;
}

/// A store that can hold a job, as those for SQLite and redb can. For a store of yours, implement the two other traits.
pub trait JobStore: Store<Transaction: WriteJobEntries, View: ReadJobEntries> {}

impl<S: Store<Transaction: WriteJobEntries, View: ReadJobEntries>> JobStore for S {}

/// Names the types of a job whose state machine `S` is [on disk](super::JobVersion::on_disk), as in
/// `JobClient<DiskJob<S>>`. It has no values.
pub struct DiskJob<S>(Infallible, PhantomData<fn() -> S>);

impl<S: DiskStateMachine> StateMachine for DiskJob<S> {
    type Command = S::Command;
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = NoSnapshot;

    const VERSION: u32 = S::VERSION;

    fn version_needed(command: &S::Command) -> u32 {
        S::version_needed(command)
    }

    fn apply(&mut self, _: &Context, _: S::Command) -> S::Reply {
        match self.0 {}
    }

    fn query(&self, _: &Context, _: S::Query) -> S::Answer {
        match self.0 {}
    }

    fn snapshot(&self, _: u32) -> NoSnapshot {
        match self.0 {}
    }

    fn restore(&mut self, _: u32, _: NoSnapshot) {}
}

impl<S> fmt::Debug for DiskJob<S> {
    fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {}
    }
}
