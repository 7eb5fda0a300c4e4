//! Lets a node find its cluster by itself, so that one set of settings serves for its whole life.
//!
//! An empty node cannot tell a new cluster from one whose other nodes are slow, cut off, or about to be
//! restored. So it never concludes anything from silence, and writes nothing until it knows its cluster:
//!
//! | the node's log | what the node does |
//! |---|---|
//! | has entries | It continues their cluster, whichever nodes that began with. |
//! | is empty, and a cluster runs | It joins that cluster, in the place of its lost disk if it had one. |
//! | is empty, and an operator has run `init` | It forms a cluster, if all initial members are empty, too. |
//! | is empty otherwise | It waits. |
//!
//! `survey` asks the other nodes, and `plan` decides. `entrance` acts before the node starts, and `watcher`
//! afterwards. An empty directory may only be a mount point without its volume. So `former_disk` checks that the
//! cluster can do without the disk that the node would replace. That check, and the wait for `init` (`founder`),
//! also serve nodes that do not join automatically.

mod survey;
mod plan;
mod entrance;
mod former_disk;
mod founder;
mod watcher;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::time::Duration;

/// Pause between two looks at the other nodes.
const PAUSE: Duration = Duration::from_secs(1);
