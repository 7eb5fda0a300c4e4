//! Keeps a replica alive at a record that it cannot apply. `instance::skips` describes how the members then agree.
//!
//! | module | task |
//! |---|---|
//! | `settings` | what the program has asked for |
//! | `guarded` | the seam to the loop that applies records |
//! | `gate` | decides for each record whether the replica applies it, skips it, or waits |
//! | `witness` | answers the other members from the gate's state, and takes their verdicts |
//! | `marks` | notes how far each replica has shown its state, so that a later run knows |
//! | `book` | holds the ledgers and the marks of all replicas of a node |
//! | `last_attempts` | lets the records that may have crashed the process run one at a time |
//! | `undo` | removes the traces of a failed record from the state |
//! | `watchdog` | notices a record that takes too long |

mod settings;
mod guarded;
mod gate;
mod witness;
mod marks;
mod book;
mod last_attempts;
mod undo;
mod watchdog;

pub(crate) use book::Book;
pub(super) use gate::Standpoint;
pub(crate) use gate::{Gate, Obstacle, Stall};
pub(super) use guarded::{Guarded, Released};
pub use settings::FailedRecords;
pub(crate) use undo::Reload;
pub(super) use undo::Undo;
pub(crate) use witness::{Objection, RATE_PERIOD};
