//! The calls of a client that only the library's extensions use. None of them depends on the service's types.

use bytes::BytesMut;

use super::Client;
use super::callers::Delivery;
use super::command::{Content, Numbering};
use super::subscription::reader::Reader;
use crate::format::link::{LinkCursor, LinkId};
use crate::format::position::Position;
use crate::format::record::push_record;
use crate::ports::extension::Backlog;
use crate::ports::runtime::Instant;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Outcome, Status, calls};
use crate::service::Service;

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
        self.core.nodes().first_answer(|node| async move { node.status(group).await }).await
    }

    /// Makes the call [`calls::backlog`]. The error is a sentence.
    pub async fn backlog(&self, after: u64, is_fresh: bool) -> Result<Backlog, String> {
        let group = self.core.nodes().group;
        self.core
            .nodes()
            .first_answer(|node| async move { calls::backlog(&*node, group, after, is_fresh).await })
            .await
    }

    /// Makes the call [`calls::is_restored_at`]. Nodes that cannot answer confirm nothing.
    pub async fn is_restored_at(&self, position: Position) -> bool {
        let group = self.core.nodes().group;
        self.core
            .nodes()
            .first_answer(|node| async move { calls::is_restored_at(&*node, group, position).await })
            .await
            .unwrap_or(false)
    }

    /// Makes the call [`calls::is_trial`]. The error is a sentence.
    pub async fn is_trial(&self) -> Result<bool, String> {
        self.core.nodes().first_answer(|node| async move { calls::is_trial(&*node, 0).await }).await
    }

    /// Makes the call [`calls::link_cursor`]. The error is a sentence.
    pub async fn link_cursor(&self, link: LinkId) -> Result<LinkCursor, String> {
        let group = self.core.nodes().group;
        self.core
            .nodes()
            .first_answer(|node| async move { calls::link_cursor(&*node, group, link).await })
            .await
    }

    /// Proposes the commands that follow a link's cursor, each with the log index of its source. Returns the new cursor. They must fit
    /// into one request. After an error, any number of the first commands may be in the log. None is sent unless `version`
    /// of the service is in force.
    pub async fn propose_linked(
        &self,
        link: LinkId,
        mut cursor: LinkCursor,
        commands: &[(u64, Vec<u8>)],
        version: u32,
    ) -> Result<LinkCursor, String> {
        let mut batch = BytesMut::new();
        for (index, command) in commands {
            push_record(&mut batch, cursor.next(link, *index), command);
            cursor.advance(*index);
        }
        let content = Content::Batch { records: batch.into(), count: commands.len() as u32, version };
        let deadline = Instant::now() + self.timeout;
        match self.send(Numbering::None, content, deadline, None).outcome(deadline).await {
            Delivery::Short(..) => Ok(cursor),
            Delivery::Outcome(outcome) => is_in_log(&outcome).map(|()| cursor),
            Delivery::UnknownForGood(refusal) => Err(refusal.reason),
        }
    }
}

/// Fails with the reason for the first command that may be missing in the log.
fn is_in_log(outcome: &Outcome) -> Result<(), String> {
    match outcome {
        Outcome::Committed { .. } | Outcome::ReplyGone { .. } => Ok(()),
        Outcome::NotCommitted(Refusal { reason, .. }) | Outcome::Unknown { reason } => Err(reason.clone()),
        Outcome::Expired => Err("the leader runs a release without links: upgrade it".to_owned()),
        Outcome::Parts(parts) => parts.iter().try_for_each(|part| is_in_log(&part.outcome)),
    }
}
