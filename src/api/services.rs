//! Further types around a [`StateMachine`](crate::StateMachine).

#[cfg(feature = "protobuf")]
mod proto;
#[cfg(feature = "protobuf")]
mod fields;

pub use lovebird_core::service::context::Random;
pub use lovebird_core::service::{Model, NoService};
pub use lovebird_core::sometimes::sometimes;
#[cfg(feature = "protobuf")]
pub use proto::Proto;
