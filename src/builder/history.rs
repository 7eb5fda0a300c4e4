//! The builder's settings for the history and the audit.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use lovebird_core::history::{Keep, ReplayLimits};
use lovebird_core::node::Audit;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_storage::{Disk, ReadOnlyDisk};

use super::NodeBuilder;

/// The id of a build covers this many pieces of the executable, each of this size.
const PIECES: u64 = 64;
const PIECE_BYTES: usize = 4 << 10;

impl<S: Service> NodeBuilder<S> {
    /// Keeps old snapshots and the log between them, so that the node can show [past states](crate::guide::history). Without this, the
    /// history begins at the newest snapshot.
    ///
    /// The node deletes its oldest snapshot, and the log up to the next one, as soon as **any one** of these holds:
    ///
    /// - The rest still covers the last `time`.
    /// - The rest still covers the last `records` records.
    /// - The snapshots and the log together take more than `bytes`.
    ///
    /// Pass `Duration::MAX` or `u64::MAX` for no limit. With many groups, the limits apply to each group.
    ///
    /// The node checks `bytes` after each snapshot, and never deletes the newest one. So plan for one more snapshot, for the log until
    /// then, and for 192 MiB of log files that are partly used. `time` does not promise that old data is erased: a record stays until a
    /// later snapshot is that old. A node that gets a snapshot from its leader loses its earlier history.
    ///
    /// - A log that [groups](Self::groups) share may take three times the size of its entries.
    /// - Each log file of 64 MiB stays open, and the log gets a sixth of the files that the process may open. So with `ulimit -n 1024`, the
    ///   node keeps at most 10 GiB of log. It warns at its start if `bytes` is more than that.
    /// - A node that was away gets the missing records instead of a snapshot, as long as its leader keeps them. That can take longer, but
    ///   its history stays whole. A new node gets the whole log while the leader's history still begins with the first record.
    pub fn keep(mut self, time: Duration, bytes: u64, records: u64) -> Self {
        self.settings.config.keep = Some(Keep { time, bytes, records });
        self
    }

    /// Limits the number and the size of the replays that compute past states. Each replay holds a copy of the state in memory.
    pub fn replays(mut self, limits: ReplayLimits) -> Self {
        self.settings.config.replays = limits;
        self
    }

    /// Says what this node does if its replies or events differ from those of the other nodes. By default, a replica that a majority
    /// outvotes stops serving. `docs/audit.md` has the rules.
    pub fn audit(mut self, audit: Audit) -> Self {
        self.settings.config.audit = audit;
        self
    }

    /// Makes the audit compare the whole state, too, after each `records` records. Give all nodes the same number. So the audit also finds
    /// a difference that no reply has shown yet.
    ///
    /// Each time, the node calls your `snapshot`, and encodes the result on another thread. **Equal states must have equal bytes.** A state
    /// with a `HashMap` does not, and the audit would take that for a divergence.
    pub fn audit_states_every(mut self, records: u64) -> Self {
        self.settings.config.audit_states_every = Some(records);
        self
    }

    /// Names the build of your program, for example by its commit. Nodes of another build stop a replica only if its own replays agree with them. By default, the
    /// node takes the name from the bytes of its executable. Use this if each machine compiles the program itself.
    ///
    /// Give each build a name of its own. Under an unchanged name, a build that changes old results only causes a warning.
    pub fn build_id(mut self, id: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        self.settings.config.build = hasher.finish().max(1);
        self
    }

    /// Lets this build serve although it gives other results for old records than the former build has acknowledged. **Those results
    /// change for good**, and replicas whose snapshots end at different records then have different states.
    ///
    /// Without this, such a replica [does not serve](crate::guide::upgrades), and its message names `former_build`. The number accepts only
    /// this one change, so a call that stays in the program does not cover a later one.
    pub fn accept_changed_history(mut self, former_build: u64) -> Self {
        self.settings.config.accepts_changed_history = Some(former_build);
        self
    }
}

/// Identifies the running program. If it cannot be read, returns a random number, so that no node counts as the same build.
pub(super) fn build_of_executable() -> u64 {
    static BUILD: LazyLock<u64> = LazyLock::new(|| {
        hash_executable().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the executable, so the audit stops a replica only for damaged memory: call `NodeBuilder::build_id`");
            runtime::random_u64()
        })
    });
    *BUILD
}

/// An executable may have hundreds of megabytes, so this reads only some pieces. The first one holds the linker's own hash of the whole.
fn hash_executable() -> io::Result<u64> {
    // This path leads to the running program, even if an upgrade has replaced its file.
    let path =
        if cfg!(target_os = "linux") { PathBuf::from("/proc/self/exe") } else { std::env::current_exe()? };
    let (file, mut hasher, mut piece) = (ReadOnlyDisk.open(&path)?, DefaultHasher::new(), [0; PIECE_BYTES]);
    let length = file.len()?;
    hasher.write_u64(length);
    for number in 0..PIECES {
        let read = file.read_at(length / PIECES * number, &mut piece)?;
        hasher.write(&piece[..read]);
    }
    Ok(hasher.finish())
}
