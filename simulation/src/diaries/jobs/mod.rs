//! Topics, tables and jobs. A job joins a topic of clicks with a table of pages, and collects the clicks in windows.
//!
//! Its two or three versions have the same code, but different numbers of groups (`setup`). Two operators reprocess, compare, switch and
//! delete them during the faults (`phases`), and often give up midway. `model` and `rows` judge what the clients have seen.
//!
//! # Invariants
//!
//! 1. Each click and each window has its output once, and as the model computes it. If sources can be idle, further clicks may be late, and
//!    all windows close.
//! 2. Where the output changes its version, one cut through the sources and through event time divides it.
//! 3. No read under the job's name sees fewer clicks than an earlier one. Each comparison finds equal answers.
//! 4. A click is joined with a row that is at least as new as the last one acknowledged before it.
//! 5. Each compare-and-set that succeeds follows the value that it has expected.
//! 6. Readers and sinks of the changelog get each key's values without a gap or a repeat, and end equal to the table.
//! 7. The topic keeps all clicks. A deleted version leaves all disks, and the next build needs none of it.
//! 8. After the faults, each command of an operator succeeds, and all output arrives without a restart.
//! 9. A source brings each number of its outside system into a topic once, and in order.
//! 10. The table of a source ends equal to its outside table, through incomplete updates and fresh copies.
//!
//! # What is missing
//!
//! Each group is on all nodes. The job and the table are in memory, and a scan reads the table in one piece. No record reaches the limit of its retention.
//! Nobody restores a backup, or deletes the live version by force.

mod tally;
mod setup;
mod phases;
mod clients;
mod operators;
mod ending;
mod model;
mod rows;
mod source;
mod table_source;

pub(crate) use phases::play;
pub(crate) use setup::Setup;
