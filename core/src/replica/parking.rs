//! Parks a replica that finds out by itself that it has diverged. A parked replica is [suspended](super::stop), and also takes no
//! snapshot. So another build can still start from the same files.
//!
//! A *misfit* is a record that the leader's state and build allow, but not this replica's: a wake without a due timer, or a command that
//! cannot be decoded. The replica waits before it, until a [repair](crate::instance) gives it a later state. The gate knows nothing of
//! that, so no member takes the record for a failed one.
//!
//! A new build may also contradict the replies of the last run:
//!
//! 1. A start with another build parks the replica before it applies anything, because nobody knows yet what the replay will give.
//! 2. The replay passes the last record of the receipt. Usually, that happens before the node answers its first call.
//! 3. If the [check](super::receipt_check) finds no contradiction, the replica serves. Otherwise it stays parked, and says why.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::receipt_check::ReceiptCheck;
use super::{AppliedState, Replica, halt, lock};
use crate::error::Stopped;
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::ports::medium::Receipt;

const HISTORY_ALARM: &str = "history";
const MISFIT_ALARM: &str = "misfit";

impl AppliedState {
    /// Called by the job that has met a misfit.
    #[cold]
    pub(super) fn note_misfit(&self, reason: Stopped) {
        // In a simulated run, a misfit is a finding. A stop reports it at once, and with its cause.
        if cfg!(madsim) {
            halt(reason);
        }
        *lock(&self.misfit) = Some(reason);
    }
}

impl Replica {
    /// Called before the replica applies its log again.
    pub(crate) fn expect(&self, check: ReceiptCheck) {
        let Some(digests) = self.digests() else { return };
        digests.change_check(|_| check);
        if matches!(check, ReceiptCheck::Binding(_)) {
            self.is_unconfirmed.store(true, Ordering::SeqCst);
            self.stop.park_for_receipt(Some(Stopped::Unconfirmed));
        }
    }

    /// Called after the state has changed, and before a snapshot can capture it.
    pub(super) fn follow_receipt_check(&self) {
        let Some(digests) = self.digests().filter(|_| self.is_unconfirmed.load(Ordering::SeqCst)) else {
            return;
        };
        match digests.change_check(|check| if self.store.is_some() { check.made_lasting() } else { check }) {
            ReceiptCheck::Binding(_) => {}
            ReceiptCheck::Contradicted(receipt) => self.park_for_changed_history(receipt),
            _ => self.release_from_receipt(),
        }
    }

    fn release_from_receipt(&self) {
        self.is_unconfirmed.store(false, Ordering::SeqCst);
        if self.stop.parking().is_some() {
            self.telemetry().end_alarm(HISTORY_ALARM);
            self.stop.park_for_receipt(None);
            self.check_next_wake();
        }
    }

    fn park_for_changed_history(&self, Receipt { after, last, origin, .. }: Receipt) {
        let telemetry = self.telemetry();
        let former_build = origin.map_or(0, |origin| origin.build);
        let reason = Stopped::ChangedHistory { first: after + 1, last, former_build };
        let mut text = reason.to_string();
        if self.store.is_some() {
            text += &format!(
                ". The store has kept the new results, so going back is not enough. Also run `{}`, which needs a node whose store has \
                 never had this change. If there is none, restore a backup, or accept the change",
                self.repair_command()
            );
        }
        self.is_unconfirmed.store(false, Ordering::SeqCst);
        telemetry.labels.counter(metrics::AUDIT_MISMATCHES).increment(1);
        telemetry.raise(Trouble::Diverged, HISTORY_ALARM, text, Duration::MAX);
        self.stop.park_for_receipt(Some(reason));
    }

    /// Parks the replica if its last job has met a misfit, and returns whether it has.
    pub(super) fn park_at_misfit(&self) -> bool {
        let Some(reason) = lock(&self.applying.misfit).take() else { return false };
        let repair = self.repair_command();
        // The decoder's message may contain user data. So only the node's own log gets it.
        let text = match &reason {
            Stopped::Undecodable { index, cause } => {
                crate::throttled!(error, index, cause, "a committed command cannot be decoded");
                format!(
                    "this build cannot decode record {index}, so this replica does not serve. Start a build that has the type of this \
                     command: go back if this build has changed it, or upgrade if the others are newer. Or pass over the record with the \
                     state of the others: `{repair}`"
                )
            }
            _ => format!(
                "{reason}. This replica does not serve. Correct the program, and give the replica the state of the others: `{repair}`"
            ),
        };
        self.telemetry().raise(Trouble::Diverged, MISFIT_ALARM, text, Duration::MAX);
        self.stop.park_for_misfit(Some(reason));
        true
    }

    /// The log index of the misfit before which the replica waits.
    pub(crate) fn misfit_ahead(&self) -> Option<u64> {
        match self.stop.misfit()? {
            Stopped::TimersDiffer { index } | Stopped::Undecodable { index, .. }
                if index > self.reached() =>
            {
                Some(index)
            }
            _ => None,
        }
    }

    /// Called when the state of another replica has replaced this one's.
    pub(super) fn release(&self) {
        self.release_from_receipt();
        if self.stop.misfit().is_some() {
            self.telemetry().end_alarm(MISFIT_ALARM);
            self.stop.park_for_misfit(None);
            self.gate().changes.raise();
        }
    }

    fn repair_command(&self) -> String {
        format!("lovebird repair {}{}", self.telemetry().node, self.telemetry().group_option())
    }
}
