//! The ways in which clients propose commands.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use lovebird_core::client::{Client, Committed, Key};
use lovebird_core::error::{Cause, ProposeError};
use lovebird_core::ports::runtime::{self, Instant};

use super::{Caller, ProposalOf, Shared, wait};
use crate::check::{Checker, ProposeMode};
use crate::lock;
use crate::service::{Subject, encode};
use crate::workload::ReplyOf;

/// Maximum number of attempts for the same command.
const TRIES: u32 = 5;

/// Reports a command to the checker, proposes it, and then reports the result. Returns its log index and reply if they are known. The
/// checker must see the commands in the order in which they are sent. So there is no `await` between the first report and the proposal.
pub(crate) async fn propose<S: Subject>(
    client: &Client<S::Service>,
    checker: &Checker,
    proposal: ProposalOf<S>,
    mode: ProposeMode,
    timeout: Duration,
) -> Option<Committed<ReplyOf<S::Load>>> {
    let name = proposal.name;
    checker.on_send(name, mode, || format!("{:?}", proposal.content));
    let start = Instant::now();
    let result = client.propose(proposal).await;
    checker.on_result(name, wait(start, timeout), &encode_result::<S>(&result));
    result.ok()
}

/// Converts a result to the type that the checker uses.
fn encode_result<S: Subject>(
    result: &Result<Committed<ReplyOf<S::Load>>, ProposeError>,
) -> crate::check::ProposeResult {
    match result {
        Ok(committed) => Ok((committed.index, encode::<S::Service>(&committed.reply))),
        Err(error) => Err(error.clone()),
    }
}

impl<S: Subject> Shared<S> {
    /// Like [`propose`], but keeps the reply for the workload, and returns only the log index.
    pub(super) async fn propose(
        &self,
        client: &Client<S::Service>,
        proposal: ProposalOf<S>,
        mode: ProposeMode,
    ) -> Option<u64> {
        let committed = propose::<S>(client, &self.checker, proposal.clone(), mode, self.timeout).await?;
        lock(&self.earlier).add(proposal, committed.reply);
        Some(committed.index)
    }

    /// Proposes a command with a key. Makes only one attempt.
    async fn propose_as(
        &self,
        client: &Client<S::Service>,
        key: &Key,
        proposal: ProposalOf<S>,
    ) -> Result<(), ProposeError> {
        let (name, start) = (proposal.name, Instant::now());
        let result = client.propose_as(key, proposal.clone()).await;
        self.checker.on_result(name, wait(start, self.timeout), &encode_result::<S>(&result));
        result.map(|committed| lock(&self.earlier).add(proposal, committed.reply))
    }

    /// Repeats a command until its outcome is known, at most `TRIES` times.
    async fn retry(&self, client: &Client<S::Service>, mode: ProposeMode, proposal: ProposalOf<S>) {
        let (name, text) = (proposal.name, format!("{:?}", proposal.content));
        let mut attempt = match client.attempt(proposal.clone()) {
            Ok(attempt) => attempt,
            Err(error) => panic!("{text} cannot be proposed: {error}"),
        };
        self.checker.on_send(name, mode, || text.clone());
        let mut start = Instant::now();
        for tries_left in (0..TRIES).rev() {
            let result = attempt.outcome().await;
            self.checker.on_result(name, wait(start, self.timeout), &encode_result::<S>(&result));
            match result {
                Err(ProposeError::NotCommitted { .. }) if tries_left > 0 => {
                    self.checker.on_send(name, mode, || format!("{text} again"));
                    start = Instant::now();
                }
                // The leader has refused a retry, but an earlier copy may still take effect. The attempt has nothing more to wait for.
                Err(ProposeError::Unknown { cause: Cause::Refused, .. }) => return,
                Err(ProposeError::Unknown { .. }) => {}
                Ok(committed) => return lock(&self.earlier).add(proposal, committed.reply),
                Err(_) => return,
            }
        }
    }
}

impl<S: Subject> Caller<S> {
    /// Proposes a command in the client's session.
    pub(super) async fn propose_once(&mut self, monotonic: bool) {
        let proposal = self.next();
        let shared = &self.shared;
        let client = if monotonic { &shared.monotonic } else { &shared.client };
        let mode = ProposeMode::Session(shared.session);
        let index = shared.propose(client, proposal, mode).await;
        if let (true, Some(index)) = (monotonic, index) {
            shared.observe_index(index);
        }
    }

    /// Proposes a command. If the client's timeout passes, proposes the same command again.
    pub(super) async fn retry(&mut self) {
        let (proposal, other) = (self.next(), self.rng.coin_flip());
        let shared = &self.shared;
        let (client, session) =
            if other { (&shared.other, shared.other_session) } else { (&shared.client, shared.session) };
        shared.retry(client, ProposeMode::Session(session), proposal).await;
    }

    /// Proposes a command, but stops waiting for the result after the time `after`.
    pub(super) async fn cancel(&mut self, after: Duration) {
        let proposal = self.next();
        let name = proposal.name;
        let shared = &self.shared;
        let mode = ProposeMode::Session(shared.session);
        let proposed = shared.propose(&shared.client, proposal, mode);
        if runtime::timeout(after, proposed).await.is_err() {
            shared.checker.on_cancel(name);
        }
    }

    /// Proposes a command without a session. Makes only one attempt.
    pub(super) async fn without_session(&mut self) {
        let proposal = self.next();
        let shared = &self.shared;
        let client = shared.client.without_session();
        shared.propose(&client, proposal, ProposeMode::NoSession).await;
    }

    /// Proposes a command with a key. Sends the command through one of the client's two handles, or through both at the same time.
    /// Sometimes repeats a command that has already succeeded.
    pub(super) async fn keyed(&mut self) {
        let proposal = self.next();
        let shared = self.shared.clone();
        let number = shared.keys.fetch_add(1, Ordering::Relaxed);
        let key = Key { name: format!("client {}", shared.id), number };
        shared.checker.on_send(
            proposal.name,
            ProposeMode::Key { may_expire: shared.keys_may_expire },
            || format!("{:?}", proposal.content),
        );
        if self.rng.once_in(4) {
            let first = shared.propose_as(&shared.client, &key, proposal.clone());
            let _ = join(first, shared.propose_as(&shared.other, &key, proposal.clone())).await;
        }
        for _ in 0..TRIES {
            let client = if self.rng.coin_flip() { &shared.client } else { &shared.other };
            match shared.propose_as(client, &key, proposal.clone()).await {
                Ok(()) if !self.rng.once_in(3) => return,
                Ok(()) | Err(ProposeError::Unknown { .. } | ProposeError::NotCommitted { .. }) => {}
                Err(_) => return,
            }
        }
    }

    /// Proposes commands through a new handle, which has a new session.
    pub(super) async fn new_session(&mut self, commands: u64) {
        let first = self.rng.any();
        let proposals: Vec<_> = (0..commands).map(|_| self.next()).collect();
        let shared = &self.shared;
        let (client, session) = (shared.handles.handle(first), shared.checker.new_session(shared.may_expire));
        for proposal in proposals {
            shared.propose(&client, proposal, ProposeMode::Session(session)).await;
        }
    }

    /// Proposes several commands at the same time.
    pub(super) async fn burst(&mut self, commands: u64) {
        let proposals: Vec<_> = (0..commands).map(|_| self.next()).collect();
        let shared = &self.shared;
        let mode = ProposeMode::Session(shared.session);
        let proposed = proposals.into_iter().map(|proposal| shared.propose(&shared.client, proposal, mode));
        join_all(proposed).await;
    }
}
