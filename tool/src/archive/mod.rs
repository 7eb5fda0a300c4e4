//! What the commands for archives share. The crate `lovebird_backup` reads and writes the archive itself.

mod location;
mod scratch;
#[cfg(feature = "s3")]
mod s3;

pub(crate) use location::{Location, NOTICE, folder};
pub(crate) use scratch::Scratch;
