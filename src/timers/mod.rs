//! Timers and leases with keys, as a part of a service's state. [The guide](crate::guide::timers) shows how to use them.
//!
//! [`Timers`] is for a state in memory, and [`TimerTable`] for one in SQLite or redb. Both follow the rules of [`Timer`].

mod timer;
mod memory;
mod table;

pub use memory::Timers;
pub use table::TimerTable;
pub use timer::Timer;
