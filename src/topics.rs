//! Topics: logs without a state, which keep their records by time and size. [The guide](crate::guide::topics) explains them.

pub use lovebird_core::history::{NoRetention, Retention};
pub use lovebird_feeds::Topic;
