//! Lets the subscribers that resume on a node share one replay.
//!
//! After a failover, many subscribers come to a replica that has kept no outputs, each a few records behind. The first of them replays
//! the end of the log into the replica's [tap](crate::replica::tap). The others wait for it, and then read from there.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Source;
use crate::history::{ReplayError, WAIT_MAX, jobs};
use crate::ports::budget::Account;
use crate::ports::runtime;
use crate::replica::tap::{BATCH_BYTES, Batch, OpenTap};

/// A backfill goes back by this many records. The simulator has short logs.
const RECORDS_MAX: u64 = if cfg!(madsim) { 12 } else { 4096 };

impl Source {
    /// If the record `wanted` lies shortly before the outputs of the tap, returns once the tap has had its backfill.
    pub(super) async fn backfill(
        &self,
        tap: &OpenTap,
        account: &Account,
        wanted: u64,
    ) -> Result<(), ReplayError> {
        let last = self.last_before(tap);
        let first = last.saturating_sub(RECORDS_MAX).max(self.history.first()) + 1;
        if !(first..=last).contains(&wanted) || tap.spare_bytes() == 0 {
            return Ok(());
        }

        // If the subscriber that replays leaves, the next one takes its place.
        let backfill = tap.backfill();
        let mut was_tried =
            runtime::timeout(WAIT_MAX, backfill.lock()).await.map_err(|_| ReplayError::Busy)?;
        if *was_tried {
            return Ok(());
        }
        let replayed = self.replay_up_to(tap, account, first, wanted).await;
        *was_tried = true;
        crate::sometimes!(replayed.is_ok(), "a replay fills the cache of outputs for all subscribers");
        tap.prepend(&backfill, replayed?);
        Ok(())
    }

    /// Computes the outputs from `next` up to those of the tap. If they do not all fit, keeps those around `wanted`.
    async fn replay_up_to(
        &self,
        tap: &OpenTap,
        account: &Account,
        mut next: u64,
        wanted: u64,
    ) -> Result<VecDeque<Batch>, ReplayError> {
        let mut seat = self.history.replay_outputs(account, next - 1).await?;
        let mut batches = VecDeque::<Batch>::new();
        let mut bytes = 0;
        loop {
            let last = self.last_before(tap);
            if next > last || (next > wanted && bytes >= tap.spare_bytes()) {
                return Ok(batches);
            }
            let first = next;
            let batch;
            ((batch, next), seat) = seat.run(jobs::outputs(first, last, BATCH_BYTES), |_| {}).await?;
            bytes += batch.len();
            // The copy has no spare capacity, which the tap would not count.
            batches.push_back((first..=next - 1, Bytes::copy_from_slice(&batch)));
            while bytes >= tap.spare_bytes()
                && let Some((_, oldest)) = batches.pop_front_if(|(indexes, _)| *indexes.end() < wanted)
            {
                bytes -= oldest.len();
            }
        }
    }

    /// The last applied record before the outputs of the tap.
    fn last_before(&self, tap: &OpenTap) -> u64 {
        // An output enters the tap before its record counts as applied. So the replica is asked first.
        let applied = self.replica.applied_index();
        tap.first().map_or(applied, |first| applied.min(first - 1))
    }
}
