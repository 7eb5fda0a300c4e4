//! Further types around a [`StateMachine`](crate::StateMachine).

pub use lovebird_core::service::context::Random;
pub use lovebird_core::service::{Model, NoService};
pub use lovebird_core::sometimes::sometimes;
