//! User code that panics, is slow, or returns a lot of data. This may affect the caller, but never the cluster.

mod changed_types;
mod large_replies;
mod nested_state;
mod panics;
mod primary_backup;
mod protobuf;
mod skipped_variants;
mod slow;
mod state_with_lock;
mod timer_race;
mod timers;
pub mod traps;
mod undecodable_state;
mod in_place;
