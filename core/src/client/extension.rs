//! The calls of a client that only the library's extensions use. None of them depends on the service's types.

use std::time::Duration;

use bytes::BytesMut;

use super::Client;
use super::callers::Delivery;
use super::command::{Content, Numbering};
use super::subscription::reader::Reader;
use crate::format::link::{LinkCursor, LinkId};
use crate::format::position::Position;
use crate::format::record::push_record;
use crate::ports::extension::Backlog;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::request_stream::no_answer;
use crate::ports::transport::{Endpoint, Outcome, Status, TransportResult, calls, refusal};
use crate::service::Service;

/// Timeout for one node's answer. It is longer than the node waits for its leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);

#[doc(hidden)]
impl<S: Service> Client<S> {
    /// The same handle with the types of another service.
    pub fn retyped<T: Service>(&self) -> Client<T> {
        let Client { core, numbering, seen, timeout, .. } = self.clone();
        Client { core, numbering, seen, timeout, types: std::marker::PhantomData }
    }

    /// Creates a reader that begins with the first record.
    pub fn reader(&self) -> Reader {
        Reader::new(self.core.nodes().clone(), 1)
    }

    /// Creates a reader that begins with the record at this log index.
    pub fn reader_from(&self, index: u64) -> Reader {
        Reader::new(self.core.nodes().clone(), index.max(1))
    }

    /// The status of the first replica that answers. The error is a sentence.
    pub async fn replica_status(&self) -> Result<Status, String> {
        let group = self.core.nodes().group;
        self.first_answer(|node| async move { node.status(group).await }).await
    }

    /// Makes the call [`calls::backlog`]. The error is a sentence.
    pub async fn backlog(&self, after: u64, is_fresh: bool) -> Result<Backlog, String> {
        let group = self.core.nodes().group;
        self.first_answer(|node| async move { calls::backlog(&*node, group, after, is_fresh).await }).await
    }

    /// Makes the call [`calls::is_restored_at`]. Nodes that cannot answer confirm nothing.
    pub async fn is_restored_at(&self, position: Position) -> bool {
        let group = self.core.nodes().group;
        self.first_answer(|node| async move { calls::is_restored_at(&*node, group, position).await })
            .await
            .unwrap_or(false)
    }

    /// Makes the call [`calls::link_cursor`]. The error is a sentence.
    pub async fn link_cursor(&self, link: LinkId) -> Result<LinkCursor, String> {
        let group = self.core.nodes().group;
        self.first_answer(|node| async move { calls::link_cursor(&*node, group, link).await }).await
    }

    /// Proposes the commands that follow a link's cursor, each with the log index of its source. Returns the new cursor. They must fit
    /// into one request. After an error, any number of the first commands may be in the log.
    pub async fn propose_linked(
        &self,
        link: LinkId,
        mut cursor: LinkCursor,
        commands: &[(u64, Vec<u8>)],
    ) -> Result<LinkCursor, String> {
        let mut batch = BytesMut::new();
        for (index, command) in commands {
            push_record(&mut batch, cursor.next(link, *index), command);
            cursor.advance(*index);
        }
        let (content, deadline) =
            (Content::Batch(batch.into(), commands.len() as u32), Instant::now() + self.timeout);
        match self.send(Numbering::None, content, deadline, None).outcome(deadline).await {
            Delivery::Short(..) => Ok(cursor),
            Delivery::Outcome(outcome) => is_in_log(&outcome).map(|()| cursor),
            Delivery::UnknownForGood(reason) => Err(reason),
        }
    }

    /// Asks each node once, the preferred one first, until one answers.
    async fn first_answer<T, F: Future<Output = TransportResult<T>>>(
        &self,
        call: impl Fn(std::sync::Arc<dyn Endpoint>) -> F,
    ) -> Result<T, String> {
        let mut reason = None;
        for (_, node) in self.core.nodes().all() {
            let answer = self.core.nodes().checked(&*node, call(node.clone()));
            match runtime::timeout(REPLY_TIMEOUT, answer).await.unwrap_or_else(|_| Err(no_answer())) {
                Ok(answer) => return Ok(answer),
                // The later nodes may only say that they do not hold the group.
                Err(error) => reason = reason.or(Some(refusal::text(&error.to_string()))),
            }
        }
        Err(reason.unwrap_or_default())
    }
}

/// Fails with the reason for the first command that may be missing in the log.
fn is_in_log(outcome: &Outcome) -> Result<(), String> {
    match outcome {
        Outcome::Committed { .. } | Outcome::ReplyGone { .. } => Ok(()),
        Outcome::NotCommitted { reason, .. } | Outcome::Unknown { reason } => Err(refusal::text(reason)),
        Outcome::Expired => Err("the leader runs a release without links: upgrade it".to_owned()),
        Outcome::Parts(parts) => parts.iter().try_for_each(|part| is_in_log(&part.outcome)),
    }
}
