//! The formats of the log, the network and the disk.
//!
//! This folder holds only data and pure functions. No code in it reads a clock, draws random numbers, or waits.

pub mod codec;
pub mod identity;
pub mod model;
pub mod record;
pub mod note;
pub mod entry;
#[doc(hidden)]
pub mod era;
#[doc(hidden)]
pub mod fork;
pub mod fence;
pub mod versions;
pub mod directory;
#[doc(hidden)]
pub mod drain;
pub mod reply;
pub mod output;
pub mod query_batch;
pub mod position;
#[doc(hidden)]
pub mod link;
#[doc(hidden)]
pub mod skip;
#[doc(hidden)]
pub mod restored;
pub(crate) mod once;
pub(crate) mod fingerprint;
