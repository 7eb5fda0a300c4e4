//! Parks a replica whose new build contradicts the replies of its last run.
//!
//! A parked replica is [suspended](super::stop), and also takes no snapshot. So its files stay as the former build has left them.
//!
//! 1. A start with another build parks the replica before it applies anything, because nobody knows yet what the replay will give.
//! 2. The replay passes the last record of the receipt. Usually, that happens before the node answers its first call.
//! 3. If the [check](super::receipt_check) finds no contradiction, the replica serves. Otherwise it stays parked, and says why.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Replica;
use super::receipt_check::ReceiptCheck;
use crate::error::Stopped;
use crate::monitoring::metrics;
use crate::monitoring::troubles::Trouble;
use crate::ports::medium::Receipt;

const HISTORY_ALARM: &str = "history";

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

    /// Called when the receipt is confirmed, or when a repair has replaced the state.
    pub(super) fn release_from_receipt(&self) {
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
                ". The store has kept the new results, so after a change of the build, also run `{}`",
                self.repair_command()
            );
        }
        self.is_unconfirmed.store(false, Ordering::SeqCst);
        telemetry.labels.counter(metrics::AUDIT_MISMATCHES).increment(1);
        telemetry.raise(Trouble::Diverged, HISTORY_ALARM, text, Duration::MAX);
        self.stop.park_for_receipt(Some(reason));
    }

    fn repair_command(&self) -> String {
        format!("lovebird repair {}{}", self.telemetry().node, self.telemetry().group_option())
    }
}
