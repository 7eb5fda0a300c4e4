//! An archive: the restore points of a cluster, as objects that never change. **This is a data format.**
//!
//! Each restore forks history. So each cluster has a *timeline* of its own, in a folder that is named after it:
//!
//! | object | content |
//! |---|---|
//! | `points/N` | a `Point`: its time, the ends of all logs, and the name of its plan |
//! | `plans/N-R` | a `Plan`: for each group its snapshots, and the pieces that have its entries. Many points share one |
//! | `snapshots/N-R.K` | part K of a snapshot file |
//! | `entries/P` | a piece: entries of any groups without a retention |
//! | `records-G/P` | a piece with entries of the name whose first group is G. They outlive many snapshots |
//! | `wall-times/N-T-L` | nothing: the wall clocks showed T at point N, and log time was ahead, at L. No restore needs it |
//!
//! N is the number of the point that was next when the object was begun, R is random, and P counts the pieces of one folder. Each
//! object is a sealed value (`lovebird_core::format::skip::seal`), so it has a layout and a checksum.
//!
//! Beside the timelines, the object `retention/N` with the highest N has the [`KeepFor`] of the whole archive.
//!
//! # Invariants
//!
//! 1. No object is ever replaced.
//! 2. A point is written after all that it needs, and deleted before. So a kill leaves only whole points.
//! 3. A piece has only committed entries, each with the life of its group. So the pieces of a killed or a second writer do no harm.
//!    A restore takes each entry from the first piece that has it.
//! 4. Of two writers, only one gets the next point. The other forgets its work, and reads the timeline again. A writer that
//!    has stalled can get a number that has expired since. It notices that at once, and deletes this point.
//! 5. A writer deletes a snapshot that no plan names only if it has itself written a point since that snapshot was begun.
//! 6. The stored times of the points run backwards only where a new plan begins.

mod layout;
mod shelf;
mod times;
mod wall_times;
mod pieces;
mod track;
mod writer;
mod upkeep;
mod retention;
mod follow;
mod late_skips;
mod fetch;
mod timeline;
mod check;
mod stretches;

pub use check::Checked;
pub use fetch::RestorePoint;
pub use follow::{Event, Settings, follow};
pub use retention::{KeepFor, settle_retention};
pub use stretches::{Stretch, Stretches};
pub use timeline::{Timeline, Until, find, newest_time, timelines};
