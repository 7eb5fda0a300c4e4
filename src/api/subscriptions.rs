//! Follow a service's commands, replies or events. [The guide](crate::guide::subscriptions) explains how.

pub use lovebird_core::client::subscription::{
    Emitted, Event, EventReader, Logged, Output, Outputs, Subscription,
};
pub use lovebird_core::error::SubscribeError;
pub use lovebird_core::format::position::{InvalidPosition, Position};
