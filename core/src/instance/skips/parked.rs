//! Looks after a parked replica until it has passed its record, and says in the status what is missing.

use std::io;
use std::time::Duration;

use super::RETRY_PAUSE;
use super::case::{Authority, Case, Hindrance};
use crate::error::Stopped;
use crate::format::skip::FailureKind;
use crate::instance::Instance;
use crate::monitoring::{Telemetry, metrics};
use crate::ports::runtime;
use crate::raft::snapshots::Provenance;
use crate::repair::lenders::Lenders;
use crate::replica::guard::{Obstacle, Stall};

const ALARM: &str = "applying";

/// The pause between two attempts begins with this time, and doubles. The other members usually fail a moment later.
const FIRST_PAUSE: Duration = Duration::from_millis(10);

/// Pause after the replica could not take over another member's state.
const JUMP_PAUSE: Duration = Duration::from_secs(5);

/// Shows a parked replica in the metrics and in the status, until it is dropped.
struct Notice<'a>(&'a Telemetry);

impl<'a> Notice<'a> {
    fn new(telemetry: &'a Telemetry) -> Self {
        telemetry.labels.gauge(metrics::PARKED_REPLICAS).increment(1);
        Notice(telemetry)
    }

    fn show(&self, Stall { index, obstacle }: Stall, outlook: &str) {
        let reason =
            obstacle.failure().map_or("it fails on another node".to_owned(), |failure| failure.to_string());
        let text = format!("this replica waits before record {index}, because {reason}. {outlook}");
        self.0.raise_alarm(ALARM, text, Duration::MAX);
    }
}

impl Drop for Notice<'_> {
    fn drop(&mut self) {
        self.0.labels.gauge(metrics::PARKED_REPLICAS).decrement(1);
        self.0.end_alarm(ALARM);
    }
}

/// Returns when the replica has passed the record `index`, or waits for something else.
pub(super) async fn attend(instance: &Instance, provenance: &Provenance, index: u64) {
    let Instance { replica, consensus, .. } = instance;
    let gate = replica.gate();
    let notice = Notice::new(replica.telemetry());
    let mut pause = FIRST_PAUSE;
    let mut has_run_again = false;
    loop {
        let changes = gate.changes.count();
        let stall = gate.stall();
        match stall {
            Some(stall) if stall.index != index || stall.obstacle == Obstacle::Uncleared => return,
            None if replica.reached() >= index => return,
            _ => consensus.wake(),
        }
        if let Some((stall, case)) = stall.zip(instance.case_at(index).await) {
            let per_minute = gate.settings.map_or(0, |settings| settings.skips_per_minute as usize);
            let agreed = match gate.has_skipped(case.record) {
                true => Ok(()),
                false => {
                    instance
                        .agree(&case, Authority::Cluster { per_minute, recent: gate.recent_skips() })
                        .await
                }
            };
            match (agreed, stall.obstacle) {
                (Ok(()), Obstacle::Overdue) => notice.show(
                    stall,
                    "It is skipped, but `apply` is still running. If it never returns, restart this node",
                ),
                (Ok(()), _) => {}
                (Err(Hindrance::Passed(node)), Obstacle::Failed(failure)) if has_run_again => {
                    notice.show(stall, &format!("Node {node} has applied it, so this replica needs a later state, or a build that can apply it"));
                    if let Err(error) = jump(instance, provenance, &case).await {
                        crate::throttled!(warn, %error, index, "a parked replica cannot take over a later state yet");
                        runtime::sleep(JUMP_PAUSE).await;
                        // There may be room by now.
                        has_run_again = failure != FailureKind::Space;
                    }
                }
                (Err(Hindrance::Passed(node)), obstacle) => {
                    crate::sometimes!("a parked replica learns that another member has applied its record");
                    notice
                        .show(stall, &format!("Node {node} has applied it, so it runs here without limits"));
                    let released = instance.at_gate(move |gate, _| gate.release(case.record)).await;
                    has_run_again = released.is_ok() && obstacle != Obstacle::Overdue;
                }
                (Err(hindrance), _) => {
                    let command = format!("lovebird skip {index}{}", replica.telemetry().group_option());
                    notice.show(stall, &format!("It is not skipped (`{command}`): {hindrance}"));
                }
            }
        }
        // A timeout only means that nothing has changed here. The other members may have.
        let _ = runtime::timeout(pause, gate.changes.after(changes)).await;
        pause = (pause * 2).min(RETRY_PAUSE);
    }
}

/// Gives the replica a snapshot that covers its record.
async fn jump(instance: &Instance, provenance: &Provenance, case: &Case) -> io::Result<()> {
    let Instance { identity, group, peers, replica, log, history, stop, .. } = instance;
    let snapshots = history.past.snapshots.clone();
    let _no_snapshots = replica.rebuilding.write().await;
    // The leader may have sent a snapshot, which consensus cannot install while the replica waits.
    let has_own = || snapshots.list().last().is_some_and(|newest| newest.index >= case.record.index);
    if !has_own() {
        let mut lenders = Lenders::nodes(peers.first()).await.of_group(*group, identity.id).await;
        lenders.0.retain(|lender| {
            lender.status.applied >= case.record.index && !replica.gate().suspects(lender.route.to)
        });
        let borrowed = lenders.snapshot(&snapshots, case.raft_index).await.map_err(io::Error::other)?;
        let meta = borrowed.file.meta().clone();
        // A state must not be ahead of its own log.
        while log.state().committed < Some(meta.last_entry()) && !has_own() {
            runtime::sleep(RETRY_PAUSE).await;
        }
        if !has_own() {
            replica.check_readable(borrowed.file.clone()).await?;
            provenance.note_received(meta.numbering.last_index).await?;
            // This node cannot replay the record, so its history begins anew.
            borrowed.keep(snapshots.clone(), true).await?;
        }
    }
    let file = runtime::blocking(move || snapshots.latest()).await?.ok_or(io::ErrorKind::NotFound)?;
    let index = file.meta().numbering.last_index;
    // After a failure, the state is neither the old nor the new one.
    replica.jump_to(file).await.inspect_err(|error| stop.set(Stopped::Storage(error.to_string())))?;
    history.forget_replays();
    crate::sometimes!("a parked replica takes over a later state");
    let text = format!(
        "took over the state at log index {index}, because record {} fails only here",
        case.record.index
    );
    replica.telemetry().repaired(&text);
    Ok(())
}
