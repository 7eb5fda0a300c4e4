//! The trace of a run: its events, and an HTML page that draws them.

mod events;
mod pack;
pub mod explain;

pub use events::{Event, EventKind, Stage, Transition};
