//! Requests that make the service fail. Such a failure must not affect any other caller.

use lovebird_core::ports::transport::Read;
use lovebird_core::service::{Model, Service};

use super::Caller;
use crate::check::{Invariant, ProposeMode};
use crate::plan::BadRequest;
use crate::service::{Answer, ProposalKind, Query, Subject};

impl<S: Subject> Caller<S> {
    pub(super) async fn send_bad_request(&mut self, request: BadRequest) {
        match request {
            BadRequest::PanickingQuery => self.send_panicking_query().await,
            BadRequest::LongAnswer { bytes } => self.query_large_answer(bytes).await,
            // In the state machine model, a command that panics would stop every replica. So this request exists only in the primary-backup
            // model.
            BadRequest::PanickingRequest if S::Service::MODEL == Model::PrimaryBackup => {
                self.propose_marked(ProposalKind::Panics).await;
            }
            BadRequest::Unreadable => self.propose_marked(ProposalKind::Unreadable).await,
            BadRequest::Newer | BadRequest::PanickingRequest => {
                self.propose_marked(ProposalKind::Newer).await
            }
        }
    }

    /// Proposes a command with this [`ProposalKind`]. If the service refuses this command, it would also refuse a retry. So the client uses
    /// no session, and does not retry.
    async fn propose_marked(&mut self, mark: ProposalKind) {
        let mut proposal = self.next();
        proposal.mark = mark;
        let shared = &self.shared;
        let client = shared.client.without_session();
        let index = shared.propose(&client, proposal, ProposeMode::NoSession).await;
        if let (ProposalKind::Panics | ProposalKind::Unreadable, Some(index)) = (mark, index) {
            let message = format!("an invalid command was acknowledged with log index {index}");
            shared.checker.violation(Invariant::RefusedIsGone, message);
        }
    }

    async fn send_panicking_query(&mut self) {
        let shared = &self.shared;
        if let Ok(answered) = shared.other.query(Query::Panics, Read::Stale).await {
            let message = format!("a query that panics was answered at log index {}", answered.index);
            shared.checker.violation(Invariant::Linearizable, message);
        }
    }

    async fn query_large_answer(&mut self, bytes: u32) {
        let shared = &self.shared;
        // An error means that no node answered in time.
        if let Ok(answered) = shared.other.query(Query::Large(bytes), Read::Stale).await
            && !matches!(&answered.answer, Answer::Large(all) if all.len() == bytes as usize)
        {
            let message = format!("a long answer of {bytes} bytes arrived damaged");
            shared.checker.violation(Invariant::Linearizable, message);
        }
    }
}
