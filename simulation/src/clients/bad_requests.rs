//! Requests that make the service fail. Such a failure must not affect any other caller.

use lovebird_core::ports::transport::Read;
use lovebird_core::service::{Model, Service};

use super::{Caller, propose};
use crate::check::{Invariant, Way};
use crate::plan::Provocation;
use crate::service::{Answer, Mark, Question, Subject};

impl<S: Subject> Caller<S> {
    pub(super) async fn provoke(&mut self, provocation: Provocation) {
        match provocation {
            Provocation::PanickingQuery => self.ask_in_vain().await,
            Provocation::LongAnswer { bytes } => self.ask_much(bytes).await,
            // In the state machine model, a command that panics would stop every replica. So this request exists only in the primary-backup
            // model.
            Provocation::PanickingRequest if S::Service::MODEL == Model::PrimaryBackup => {
                self.propose_marked(Mark::Panics).await;
            }
            Provocation::Unreadable => self.propose_marked(Mark::Unreadable).await,
            Provocation::Newer | Provocation::PanickingRequest => self.propose_marked(Mark::Newer).await,
        }
    }

    /// Proposes a command with this [`Mark`]. If the service refuses this command, it would also refuse a retry. So the client uses no
    /// session, and does not retry.
    async fn propose_marked(&mut self, mark: Mark) {
        let mut proposal = self.next();
        proposal.mark = mark;
        let shared = &self.shared;
        let client = shared.client.without_session();
        let index = propose::<S>(&client, &shared.checker, proposal, Way::Alone, shared.patience).await;
        if let (Mark::Panics | Mark::Unreadable, Some(index)) = (mark, index) {
            let sentence = format!("an invalid command was acknowledged with log index {index}");
            shared.checker.violation(Invariant::RefusedIsGone, sentence);
        }
    }

    async fn ask_in_vain(&mut self) {
        let shared = &self.shared;
        if let Ok(answered) = shared.other.query(Question::Panics, Read::Stale).await {
            let sentence = format!("a query that panics was answered at log index {}", answered.index);
            shared.checker.violation(Invariant::Linearizable, sentence);
        }
    }

    async fn ask_much(&mut self, bytes: u32) {
        let shared = &self.shared;
        // An error means that no node answered in time.
        if let Ok(answered) = shared.other.query(Question::Much(bytes), Read::Stale).await
            && !matches!(&answered.answer, Answer::Much(all) if all.len() == bytes as usize)
        {
            let sentence = format!("a long answer of {bytes} bytes arrived damaged");
            shared.checker.violation(Invariant::Linearizable, sentence);
        }
    }
}
