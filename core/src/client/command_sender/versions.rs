//! Keeps a command from the leader until the version of the service that it needs is in force.
//!
//! A command in bincode does not state its version. A leader with an older build may decode it all the same, for example if the new
//! field lies inside opaque bytes, and the replicas would then differ. So the sender checks:
//!
//! 1. A command needs a later version than the stream has seen. It stays in the queue, with all commands behind it.
//! 2. The sender asks the stream's node for the version in force.
//! 3. If that is too old, the sender refuses the command. Otherwise it sends it.
//!
//! A version stays in force, so a stream asks no more once it has seen it. A new stream asks again, because it may reach a restored cluster.

use std::future::pending;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::{CommandSender, Stream};
use crate::client::command::Command;
use crate::format::identity::GroupId;
use crate::planted::{self, Bug};
use crate::ports::runtime;
use crate::ports::transport::refusal::Code;
use crate::ports::transport::request_stream::no_answer;
use crate::ports::transport::{Endpoint, Outcome, Refusal, TransportError, TransportResult, calls};
use crate::service::machine::check_version;

/// What one stream knows about the version in force.
pub(super) struct KnownVersion {
    node: Arc<dyn Endpoint>,
    at_least: u32,
    question: Option<BoxFuture<'static, TransportResult<u32>>>,
}

impl KnownVersion {
    pub(super) fn new(node: Arc<dyn Endpoint>) -> Self {
        let at_least = if planted::is(Bug::SkipUnreadable) { u32::MAX } else { 1 };
        KnownVersion { node, at_least, question: None }
    }

    pub(super) fn is_asking(&self) -> bool {
        self.question.is_some()
    }

    /// Waits for the answer to the open question. Dropping the future leaves the question open.
    pub(super) async fn answer(&mut self) -> TransportResult<u32> {
        let Some(question) = &mut self.question else { return pending().await };
        let answer = question.await;
        self.question = None;
        answer
    }
}

impl CommandSender {
    /// Returns the commands to the queue from the first one on that needs an unseen version, and asks the node.
    pub(super) fn hold_back_newer(&self, stream: &mut Stream, commands: &mut Vec<Command>) {
        let known = &mut stream.version;
        let Some(first) = commands.iter().position(|command| command.content.version() > known.at_least)
        else {
            return;
        };
        self.waiting.put_back(commands.split_off(first));
        let mut needed = 0;
        self.waiting.update_all(|command| {
            command.precedes_question = true;
            needed = needed.max(command.content.version());
        });
        let asking = ask(known.node.clone(), self.nodes.group, needed);
        // The question takes up to three round trips, and a read round.
        let timeout = self.answer_timeout() * 2;
        known.question = Some(Box::pin(async move {
            runtime::timeout(timeout, asking).await.unwrap_or_else(|_| Err(no_answer()))
        }));
    }

    /// Refuses the queued commands for which the answer is too old a version.
    pub(super) fn take_version(&self, stream: &mut Stream, answer: TransportResult<u32>) {
        let in_force = match answer {
            Ok(version) => version,
            // This caller may not propose either, and learns that when it tries.
            Err(TransportError::Denied(_)) => u32::MAX,
            Err(error) => {
                let failure =
                    Arc::new(Refusal::temporary(format!("cannot learn the version in force: {error}")));
                self.waiting.update_all(|command| command.failure = Some(failure.clone()));
                stream.failed = true;
                return;
            }
        };
        stream.version.at_least = in_force.max(1);
        let mut kept = Vec::new();
        for command in self.waiting.take(usize::MAX, usize::MAX) {
            match check_version(command.content.version(), stream.version.at_least) {
                // The caller of a later command may have seen a newer version than the answer has.
                Err(error) if command.precedes_question => {
                    let refusal = Refusal::permanent(error.0).with_code(Code::VersionNotInForce);
                    command.finish(&self.waiting, Outcome::NotCommitted(refusal));
                }
                _ => kept.push(command),
            }
        }
        self.waiting.put_back(kept);
    }
}

/// Returns a version that is in force. If it is below `needed`, no later one was in force when the call began.
async fn ask(node: Arc<dyn Endpoint>, group: GroupId, needed: u32) -> TransportResult<u32> {
    let status = match node.status(group).await {
        Err(TransportError::Denied(_)) => return calls::version_in_force(&*node, group).await,
        status => status?,
    };
    if status.versions.service >= needed {
        return Ok(status.versions.service);
    }
    // The replica may only lag behind. This call lets it catch up.
    calls::backlog(&*node, group, status.applied, true).await?;
    Ok(node.status(group).await?.versions.service)
}
