//! The databases behind a [`DiskStateMachine`](crate::DiskStateMachine). The crates `lovebird-sqlite` and `lovebird-redb` each have one.

pub use lovebird_core::ports::room::{Metered, Reservation, Room, TemporaryFolder};
#[doc(hidden)]
pub use lovebird_core::service::allowance::{Allowance, DiskUse};
pub use lovebird_core::service::on_disk::{CallEnd, Error, NoSnapshot, Result, Store};
pub use lovebird_core::service::wakes::{ReadTimers, WriteTimers};

#[cfg(not(madsim))]
pub mod conformance;
