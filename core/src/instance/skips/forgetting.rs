//! Drops old verdicts, so that a caller's failing commands cannot grow the ledger and the snapshots without a bound.
//!
//! **A replica forgets a verdict only if every member has passed the record, and has purged it from its log.**
//!
//! 1. Only a reader of the record needs its verdict: a replica, a replay, a subscriber or a backup. Each gets the record from a member's
//!    log. A backup takes the verdicts along with its entries, and a state has the skip's effect already.
//! 2. A later member gets its entries from those logs, too. So nobody can get the record again.
//! 3. Somebody may still hold it: a reader that has fetched it before the purge, or a removed member. So the ledger keeps a *horizon*,
//!    and hands it on with each snapshot. Up to the horizon, a replica without the verdict does not testify, clears no newcomer, and
//!    neither applies nor shows the record.
//!
//! A member that is down holds this up. But it also holds up each automatic skip, so the verdicts do not pile up meanwhile.

use std::time::Duration;

use tokio::sync::oneshot;

use super::REPLY_TIMEOUT;
use crate::format::identity::RaftId;
use crate::format::versions::BOUNDS_VERSION;
use crate::instance::Instance;
use crate::ports::runtime;
use crate::ports::transport::Status;

/// While the ledger has a verdict that it could forget, the replica looks at its log at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs for as long as the instance does.
pub(super) async fn forget_old_verdicts(instance: &Instance) {
    let gate = instance.replica.gate();
    loop {
        let oldest = gate.changes.until(|| gate.oldest_forgettable()).await;
        runtime::sleep(CHECK_INTERVAL).await;
        if let Some(last) = Box::pin(last_gone_everywhere(instance, oldest)).await {
            // After an error, the ledger stays as it is.
            drop(instance.at_gate(move |gate, _| gate.change_ledger(|ledger| ledger.forget(last))).await);
        }
    }
}

/// The log index of the last record that no member can read again. `None` if that is unknown, or lies before `oldest`.
async fn last_gone_everywhere(instance: &Instance, oldest: u64) -> Option<u64> {
    // An older release knows no horizon, and would take a forgotten record for an applied one.
    let own = instance.status_now();
    let mut last = last_gone(&own);
    if own.versions.library < BOUNDS_VERSION || last < oldest {
        return None;
    }

    // Ask all other members. If one of them knows a further member, it may have sent the record there.
    let membership = instance.consensus.membership();
    let others: Vec<RaftId> =
        membership.members.keys().copied().filter(|id| *id != instance.identity.id).collect();
    for id in others {
        let status = instance.peers.status(id, &membership, REPLY_TIMEOUT).await?;
        last = last.min(last_gone(&status));
        let mut known = status.members.iter().map(|member| RaftId::new(member.id, member.incarnation));
        if last < oldest || known.any(|id| !membership.members.contains_key(&id)) {
            return None;
        }
    }

    // A purge is not synced. After a power loss, this log must not have the record again without its verdict.
    let (done, durable) = oneshot::channel();
    instance.log.append(Vec::new(), Box::new(move |result| _ = done.send(result))).ok()?;
    durable.await.ok()?.ok()?;
    Some(last)
}

/// A leader's snapshot can purge a log while the replica still waits before one of its records. So both must have passed.
fn last_gone(status: &Status) -> u64 {
    status.first.saturating_sub(1).min(status.applied)
}
