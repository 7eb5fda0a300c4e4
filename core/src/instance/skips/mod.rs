//! Gets a replica going again that [waits before a record](crate::replica::guard).
//!
//! **A record is skipped only if every member proves that it has never shown the record's effect.** A majority is not
//! enough, because the absent member may have sent the reply. The log is stuck, so the members agree through calls:
//!
//! 1. A parked replica asks all members about the record. These are the members at that record, and the present ones.
//! 2. If one has applied the record, that releases all promises. The replica runs the record without limits on
//!    time and memory. If it
//!    fails again, the replica takes a later snapshot from another member.
//! 3. If all can prove that they have not, the replica asks each for a durable promise not to apply it.
//! 4. All promises together are the verdict. The replica syncs it, skips the record, and tells the others. A member
//!    that misses the message gets the verdict in step 1.
//!
//! Any number of replicas may do this at once: once all have promised, nobody can apply the record, so nobody is released.
//! No timeout decides anything.
//!
//! A replica that joins later follows the older records only as far as a member has told it all verdicts. So it can
//! never be the first to apply one of them.
//!
//! An operator can accept the risk of a missing proof. The verdict then names all members as *suspects*. A suspect gets
//! no vote and no read index until it has confirmed the verdict. If it has applied the record, it first takes over the
//! state of another member.
//!
//! A verdict stays for as long as the log of any member has its record. A member that has missed it may return at any time.
//!
//! | module | task |
//! |---|---|
//! | `case` | draws the conclusion from the testimonies, without any I/O |
//! | `agreement` | makes the calls of the steps above |
//! | `parked` | tries them again and again, and says in the status what is missing |
//! | `jump` | takes over a later state |
//! | `newcomer` | asks for the verdicts from before the replica's time |
//! | `forgetting` | drops the verdicts that nobody can need any more |
//! | `task` | limits the share of a leader's task |

mod case;
mod agreement;
mod parked;
pub(super) mod jump;
mod newcomer;
mod forgetting;
mod task;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::Instance;
use crate::monitoring::journal::Severity;
use crate::monitoring::metrics;
use crate::ports::runtime::{self, Instant, join_all};
use crate::raft::snapshots::Provenance;
use crate::replica::guard::Obstacle;
pub(crate) use task::TaskSkips;

/// Timeout for a member's answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before the other members are asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Runs for as long as the instance does. It sets no timer while all is well.
pub(super) fn attend<'a>(instance: &'a Instance, provenance: &'a Provenance) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let stalls = async {
            let gate = instance.replica.gate();
            loop {
                let stall = gate.changes.until(|| gate.stall()).await;
                match stall.obstacle {
                    Obstacle::Uncleared => Box::pin(newcomer::ask(instance, stall)).await,
                    _ => Box::pin(parked::attend(instance, provenance, stall.index)).await,
                }
            }
        };
        futures_util::future::join5(
            stalls,
            bound_earlier_runs(instance),
            tell_suspects(instance),
            announce(instance),
            forgetting::forget_old_verdicts(instance),
        )
        .await;
    })
}

/// Finds out how far a run without marks can have come. That run may have applied entries which its log has lost. But
/// all of them were committed before this run began.
async fn bound_earlier_runs(instance: &Instance) {
    let mut leadership = instance.consensus.watch();
    while instance.replica.gate().lacks_bound() {
        let deadline = Instant::now() + instance.peers.patience().stretch(REPLY_TIMEOUT);
        if instance.consensus.leadership().leader.is_some()
            && let Ok(raft_index) = instance.reads.read_index(deadline).await
            && instance.at_gate(move |gate, _| gate.set_bound(raft_index)).await.is_ok()
        {
            return;
        }
        if matches!(runtime::timeout(RETRY_PAUSE, leadership.changed()).await, Ok(false)) {
            return;
        }
    }
}

/// Brings each verdict of an operator to the members that may have applied its record.
async fn tell_suspects(instance: &Instance) {
    let gate = instance.replica.gate();
    loop {
        let untold = gate.changes.until(|| Some(gate.untold()).filter(|untold| !untold.is_empty())).await;
        let members = &instance.consensus.membership();
        join_all(untold.into_iter().map(|(id, record, verdict)| async move {
            let has_left =
                members.members.contains_key(&instance.identity.id) && !members.members.contains_key(&id);
            if has_left || instance.tell(id, members, record, verdict).await {
                gate.note_told(id, record);
            }
        }))
        .await;
        runtime::sleep(RETRY_PAUSE).await;
    }
}

/// Logs and counts the skips of this run.
async fn announce(instance: &Instance) {
    let gate = instance.replica.gate();
    let telemetry = instance.replica.telemetry();
    loop {
        let skips =
            gate.changes.until(|| Some(gate.take_unannounced()).filter(|skips| !skips.is_empty())).await;
        for (index, failure) in skips {
            let reason = failure.map(|failure| format!(", because {failure}")).unwrap_or_default();
            telemetry.labels.counter(metrics::SKIPPED_RECORDS).increment(1);
            telemetry
                .announce(Severity::Warning, format!("record {index} is skipped on all replicas{reason}"));
        }
    }
}
