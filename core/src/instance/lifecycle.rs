//! Creates the replica of an instance, watches the instance for failures, and closes it.

use std::sync::Arc;

use tokio::sync::oneshot;

use super::{Instance, Options};
use crate::audit::Audit;
use crate::error::Stopped;
use crate::format::identity::{GroupId, Identity};
use crate::ports::runtime;
use crate::raft::Consensus;
use crate::replica::digests::Digests;
use crate::replica::stop::Stop;
use crate::replica::{Replica, SnapshotPolicy, Surroundings};
use crate::service::machine::Machine;

pub(crate) fn new_replica(
    identity: &Identity,
    group: GroupId,
    machine: Box<dyn Machine>,
    options: &Options,
    stop: Arc<Stop>,
    surroundings: Surroundings,
) -> Arc<Replica> {
    let digests = (options.audit != Audit::Off).then(|| Digests::new(options.audit_states_every));
    let replica =
        Replica::new(identity, group, machine, snapshot_policy(options), digests, stop, surroundings);
    if options.applies_in_place {
        replica.allow_in_place();
    }
    Arc::new(replica)
}

/// Stops consensus when the result is dropped. Otherwise a dropped leader would send heartbeats for as long as one of its clients exists.
pub(crate) fn stop_on_drop(consensus: Consensus) -> oneshot::Sender<()> {
    let (alive, dropped) = oneshot::channel();
    runtime::spawn(async move {
        // Nothing is ever sent, so the result is always an error.
        let _ = dropped.await;
        consensus.shutdown().await;
    });
    alive
}

/// Refuses new requests. Ends the waiting requests with an error. Returns the reason for the stop, or the first reason if there are
/// several.
pub(crate) fn close(instance: &Instance, reason: Stopped) -> Stopped {
    instance.stop.set(reason.clone());
    let reason = instance.stop.get().unwrap_or(reason);
    instance.queue.close(&instance.stop.summary(&reason));
    reason
}

fn snapshot_policy(options: &Options) -> SnapshotPolicy {
    SnapshotPolicy {
        records: options.snapshot_records.max(1),
        bytes: options.snapshot_bytes.max(1),
        keep_bytes: options.keep_bytes,
        catch_up_bytes: options.catch_up_bytes,
    }
}

/// Waits until consensus or another part has failed, and records the reason. If another part failed, this also stops consensus. Otherwise
/// the broken node could remain leader without answering clients, and the other nodes would not elect a working leader.
pub(crate) async fn watch(instance: Arc<Instance>, on_close: impl FnOnce(&Stopped)) -> Stopped {
    let Instance { consensus, log, stop, .. } = &*instance;
    let reason = tokio::select! {
        biased;
        reason = stop.wait() => reason,
        fatal = consensus.stopped() => {
            // openraft reports only that something failed. If the log has failed, the log knows the reason. A panic of the state machine is
            // already recorded.
            match log.failure() {
                Some(failure) => {
                    crate::sometimes!("a log fails, and its node stops");
                    Stopped::Storage(failure)
                }
                None => Stopped::Internal(fatal),
            }
        }
    };
    let reason = close(&instance, reason);
    on_close(&reason);
    if reason != Stopped::Shutdown {
        consensus.shutdown().await;
    }
    reason
}
