//! The settings of a [`Client`](crate::Client), and what it needs to [retry a command](crate::guide::retries).

pub use lovebird_core::client::{Attempt, ClientOptions, KEYS_KEPT, Key, Positioned, Turn, Waiter};
pub use lovebird_core::error::Cause;
pub use lovebird_core::node::Leader;
pub use lovebird_core::ports::transport::TransportError;
pub use lovebird_core::ports::transport::refusal::{Code, Refusal};
pub use lovebird_core::session::NAME_BYTES_MAX;
