//! Records that fail on one, two or all nodes, while nodes crash, lose power, lose their disks or are cut off.
//!
//! A seed chooses a state in memory or on disk, and whether the cluster or an operator skips (`service`). In each episode,
//! one *poisoned* command joins the commands of the usual clients (`story`).
//!
//! # Invariants
//!
//! 1. A command whose caller got a reply is on all replicas, at the position that the reply named.
//! 2. A command whose caller heard that it was skipped is on no replica. No query and no subscriber has ever seen it.
//! 3. All replicas are equal, also after a corrected build and on a new disk. The audit finds no difference.
//! 4. No node stops, except where a record ends its process.
//! 5. The group continues. An operator must accept a risk only if a member has lost its power or its disk.
//!
//! # What is missing
//!
//! A record takes no time here, so none exceeds a limit, and no promise arrives while its record runs.

mod service;
mod story;

pub(super) use service::Setup;
pub(super) use story::play;
