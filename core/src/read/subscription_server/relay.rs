//! Sends records that this node has purged, from the log of another node.

use std::time::Duration;

use futures_util::StreamExt;

use super::{End, Feed};
use crate::ports::runtime;
use crate::ports::transport::{IfPurged, SubscribeReply, TransportError};
use crate::read::other_logs::{Content, Holder, Search};

/// Timeout for the next message from another node's log.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Memory that a stream from another node may take while nobody reads it: the window of a bulk stream, and a message.
const STREAM_BYTES: usize = 2 << 20;

impl Feed {
    /// Called when this log has purged the next record to send. `first` is the first log index that this log still has. Sends the missing
    /// records from the log of another node. If no other node has the missing records, `if_purged` decides what the subscriber gets.
    pub(super) async fn fill_gap(&mut self, mut first: u64, if_purged: IfPurged) -> Result<(), End> {
        let refuse = |reason: &str| Err(TransportError::refusal(reason).into());
        self.entry = None;
        // Log indexes begin at 1. A subscriber that asks for 0 wants the state.
        if self.next > 0 {
            let from = self.next;
            let mut tried = Vec::new();
            let mut failure = None;
            let (first_elsewhere, is_complete) = loop {
                let search =
                    self.subscriber.wait(self.source.others.search(from, self.content, &tried)).await?;
                let holder = match search {
                    Search::Found(holder) => holder,
                    Search::Missing { first, is_complete } => break (first, is_complete),
                };
                failure = self.send_from(&holder).await?.or(failure);
                if self.next > from {
                    crate::sometimes!("a subscriber is sent records that only another node still holds");
                    return Ok(());
                }
                tried.push(holder.id);
            };
            if let Some(reason) = failure {
                self.subscriber.send_reply(SubscribeReply::Failed(reason)).await?;
                return Err(End::Done);
            }
            // After a refusal, the subscriber tries the next node, which may have the record or reach it.
            if !tried.is_empty() && if_purged == IfPurged::Tell {
                return refuse("cannot fetch the record from another node");
            }
            if !is_complete {
                crate::sometimes!(
                    "a node cannot tell whether a record is purged, because members are silent"
                );
                return refuse(
                    "this node has purged the record, and other members that may have it do not answer",
                );
            }
            first = first_elsewhere.map_or(first, |other| first.min(other));
        }
        match if_purged {
            IfPurged::Tell => {
                crate::sometimes!("a subscriber asks for a purged record");
                self.subscriber.send_reply(SubscribeReply::Purged { first }).await?;
                Err(End::Done)
            }
            IfPurged::SendState => {
                crate::sometimes!("a subscriber that is behind the log is sent the state");
                self.send_state().await
            }
        }
    }

    /// Sends records from another node's log, until this node's own log has the next record. If the subscriber's account has no room for
    /// an open stream, sends only one message. If the other node's replay has failed, returns the reason.
    async fn send_from(&mut self, holder: &Holder) -> Result<Option<String>, End> {
        self.subscriber.reserve(0).await?;
        let room = self.subscriber.account.hold_spare(STREAM_BYTES);
        let following = self.source.others.follow(holder, self.next, self.content);
        let mut stream = self.subscriber.wait(following).await?;
        let mut is_within_record = false;
        while let Some(replies) = stream.as_mut().filter(|_| is_within_record || self.next < self.first()) {
            match self.subscriber.wait(runtime::timeout(SILENCE_MAX, replies.next())).await? {
                Ok(Some(Ok(SubscribeReply::Outputs(batch)))) if self.content == Content::Outputs => {
                    is_within_record = self.advance_past_outputs(batch.clone());
                    stream.take_if(|_| room.is_none() && !is_within_record);
                    self.send_outputs(batch).await?;
                }
                Ok(Some(Ok(SubscribeReply::Entries(entries)))) if self.content == Content::Entries => {
                    self.advance(&entries);
                    stream.take_if(|_| room.is_none());
                    self.subscriber.send_entries(entries).await?;
                }
                Ok(Some(Ok(SubscribeReply::Idle))) => {}
                // Another holder would send the record's first pieces again.
                _ if is_within_record => {
                    return Err(TransportError::refusal("the other node has failed within a record").into());
                }
                Ok(Some(Ok(SubscribeReply::Failed(reason)))) => return Ok(Some(reason)),
                // The other node has failed, or has also purged the next record.
                _ => break,
            }
        }
        Ok(None)
    }
}
