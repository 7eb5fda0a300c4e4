//! Sends records together with their replies and events.
//!
//! The latest outputs come from the live replica, and all others from a replay. The feed has one cursor, and asks both for the record at
//! this cursor. So it can change between them at any record, without a gap or a repeat.

use bytes::Bytes;

use super::{End, Feed, MESSAGE_BYTES_MAX, RETRY_INTERVAL};
use crate::format::output::take_output;
use crate::history::{ReplayError, jobs};
use crate::ports::runtime;
use crate::ports::transport::{IfPurged, SubscribeReply};
use crate::read::history_server::summary;

impl Feed {
    pub(super) async fn run_outputs(mut self, if_purged: IfPurged) -> Result<(), End> {
        let (source, tap) = (self.source.clone(), self.source.replica.tap().open());
        loop {
            self.subscriber.wait(source.wait_for_record(self.next)).await??;
            let room = self.subscriber.reserve(MESSAGE_BYTES_MAX).await?;
            let (batch, next) = match tap.read(self.next, room.bytes()) {
                Some(latest) => latest,
                None if self.next < self.first() => {
                    drop(room);
                    self.fill_gap(self.first(), if_purged).await?;
                    continue;
                }
                None => {
                    let replay = async {
                        let _turn = self.subscriber.account.replay_turn().await;
                        source
                            .history
                            .run(self.next - 1, jobs::outputs(self.next, room.bytes()), |_| {})
                            .await
                    };
                    match self.subscriber.wait(replay).await? {
                        Ok(replayed) => replayed,
                        Err(ReplayError::NotKept | ReplayError::Interrupted) => {
                            runtime::sleep(RETRY_INTERVAL).await;
                            continue;
                        }
                        Err(error) => {
                            return self.subscriber.send_reply(SubscribeReply::Failed(summary(&error))).await;
                        }
                    }
                }
            };
            drop(room);
            self.next = next;
            self.send_outputs(batch).await?;
        }
    }

    /// Sends outputs that another node has sent.
    pub(super) async fn pass_on(&mut self, batch: Bytes) -> Result<(), End> {
        let mut rest = batch.clone();
        while let Some(output) = take_output(&mut rest) {
            self.next = self.next.max(output.index.saturating_add(1));
        }
        self.send_outputs(batch).await
    }

    async fn send_outputs(&self, batch: Bytes) -> Result<(), End> {
        // A single large output may need more memory than was free.
        let held = self.subscriber.account.hold_unchecked(batch.len());
        self.subscriber.send(SubscribeReply::Outputs(batch), Some(held)).await
    }
}
