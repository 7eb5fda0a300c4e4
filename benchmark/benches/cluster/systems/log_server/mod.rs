//! The example `log-server` and a stream of NATS, as logs that take the same records.

mod lovebird;
#[cfg(feature = "peers")]
pub(crate) mod nats;
#[cfg(feature = "peers")]
mod nats_publisher;
mod values;

pub(crate) use lovebird::{BATCH, CONNECTIONS, LogServer};
pub(crate) use values::VALUE_BYTES;
