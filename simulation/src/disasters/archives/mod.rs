//! Archives and restores. The real archiver follows a cluster through faults. Then all nodes vanish, and a new
//! cluster begins at a random restore point. That cluster is archived and restored in turn (`story`).
//!
//! Each group keeps a diary, in memory or on disk, whose rows have their log time and a random number. Each replica
//! shows each row that it writes to the `oracle`, also while it replays a restored log.
//!
//! # Invariants
//!
//! 1. Each point is one instant: if a row is missing, so is each row whose cause came after it, in all groups.
//! 2. A point has nothing that was sent after its time.
//! 3. A restored cluster has exactly the rows of its point, with their indexes, times and random numbers, on all nodes.
//!    Later rows get new random numbers, unless an earlier cluster was restored on the same node id.
//! 4. Across restores, each timer rings once, a link delivers each event once, and a repeated key gets its first reply.
//! 5. Each listed point passes the archive's check, wherever the archiver was killed, and whatever has expired.
//! 6. After the faults, the archiver catches up without a restart. No node or replica stops.
//!
//! # What is missing
//!
//! There are no topics, jobs or subscribers. The place never damages an object. No fault interrupts an import.

mod diary;
mod setup;
mod story;
mod clients;
mod archiver;
mod place;
mod points;
mod oracle;

pub(super) use setup::Setup;
pub(super) use story::play;
