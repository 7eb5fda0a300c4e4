//! A new leader begins with a copy of the replica's state. The replica makes this copy when it applies the leader's barrier.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use super::{AppliedState, lock};
use crate::format::fence::{FenceState, Token};
use crate::format::versions::VersionEntry;
use crate::monitoring::StateCopy;
use crate::ports::runtime::Instant;
use crate::service::machine::{Machine, WorkingCopy};
use crate::service::panics::contain;
use crate::session::{SessionTable, Sessions};

/// The state that a new leader begins with. The replica made this copy when it applied the leader's barrier.
pub(crate) struct LeaderStart {
    /// The barrier's token.
    pub(crate) token: Token,
    /// The log index and log time at the barrier.
    pub(crate) numbering: FenceState,
    /// The versions in force after the barrier.
    pub(crate) version_entry: VersionEntry,
    /// The sessions. The leader uses the sessions to recognize duplicate commands.
    pub(crate) sessions: Sessions,
    /// The replica's own table, which has the keys, and the log index that it has [reached](SessionTable::reached) at the barrier.
    pub(crate) applied: Arc<Mutex<SessionTable>>,
    pub(crate) reached: u64,
    /// A copy of the service's state. Only the leader of a primary-backup service gets this copy.
    pub(crate) copy: Option<Box<dyn WorkingCopy>>,
}

/// The barrier that this node has proposed as a new leader. After the replica has applied this barrier, this type also holds the
/// [`LeaderStart`].
#[derive(Default)]
pub(super) struct AwaitedBarrier(Mutex<BarrierRequest>);

#[derive(Default)]
struct BarrierRequest {
    token: Option<Token>,
    leader_start: Option<LeaderStart>,
}

impl AwaitedBarrier {
    /// Sets the token of the barrier that this node waits for. With `None`, this node waits for no barrier. Drops the [`LeaderStart`] of an
    /// earlier barrier.
    pub(super) fn set(&self, token: Option<Token>) {
        let before = std::mem::replace(&mut *lock(&self.0), BarrierRequest { token, leader_start: None });
        // The old value may contain the user's values. So drop the old value after the lock is released.
        drop(before);
    }

    pub(super) fn take_leader_start(&self) -> Option<LeaderStart> {
        std::mem::take(&mut *lock(&self.0)).leader_start
    }

    fn is(&self, token: Token) -> bool {
        lock(&self.0).token == Some(token)
    }

    fn keep(&self, leader_start: LeaderStart) {
        let mut awaited = lock(&self.0);
        // Meanwhile, this node may have become the leader again and proposed another barrier. Then this [`LeaderStart`] is out of date.
        if awaited.token == Some(leader_start.token) {
            awaited.leader_start = Some(leader_start);
        }
    }
}

/// Called when the replica has applied a barrier. Makes the [`LeaderStart`] if this node waits for this barrier.
pub(super) fn begin(
    applying: &AppliedState,
    machine: &dyn Machine,
    numbering: FenceState,
    version_entry: VersionEntry,
) {
    let token = numbering.token;
    if !applying.awaited.is(token) {
        return;
    }
    let applied = applying.sessions.clone();
    let sessions = lock(&applied).sessions().clone();
    let reached = lock(&applied).reached();
    applying.is_cloning.store(true, Ordering::SeqCst);
    let began = Instant::now();
    let copy = contain(|| machine.working_copy());
    if let Ok(Some(_)) = copy {
        applying.telemetry.state_copied(StateCopy::Clone, began.until(Instant::now()));
    }
    applying.is_cloning.store(false, Ordering::SeqCst);
    match copy {
        Ok(copy) => applying.awaited.keep(LeaderStart {
            token,
            numbering,
            version_entry,
            sessions,
            applied,
            reached,
            copy,
        }),
        Err(panic) => {
            crate::throttled!(
                error, %panic,
                "`clone` of the service panicked: this node cannot lead as the primary yet, and will try again"
            );
        }
    }
}
