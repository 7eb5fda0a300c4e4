//! The ways in which clients propose commands.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{join, join_all};
use lovebird_core::client::{Client, Committed, Key};
use lovebird_core::error::ProposeError;
use lovebird_core::ports::runtime::{self, Instant};
use serde::Serialize;

use super::{Caller, ProposalOf, Shared, wait};
use crate::check::{Checker, Way};
use crate::service::{Subject, encode};

/// Maximum number of attempts for the same command.
const TRIES: u32 = 5;

/// Reports a command to the checker, proposes it, and then reports the result. Returns the log index of the command if it is known. The
/// checker must see the commands in the order in which they are sent. So there is no `await` between the first report and the proposal.
pub(crate) async fn propose<S: Subject>(
    client: &Client<S::Service>,
    checker: &Checker,
    proposal: ProposalOf<S>,
    way: Way,
    patience: Duration,
) -> Option<u64> {
    let name = proposal.name;
    checker.sent(name, way, || format!("{:?}", proposal.content));
    let began = Instant::now();
    let result = client.propose(proposal).await;
    checker.told(name, wait(began, patience), &plain(&result));
    result.ok().map(|committed| committed.index)
}

/// Converts a result to the type that the checker uses.
fn plain<R: Serialize>(result: &Result<Committed<R>, ProposeError>) -> crate::check::Told {
    match result {
        Ok(committed) => Ok((committed.index, encode(&committed.reply))),
        Err(error) => Err(error.clone()),
    }
}

impl<S: Subject> Shared<S> {
    /// Proposes a command with a key. Makes only one attempt.
    async fn propose_as(
        &self,
        client: &Client<S::Service>,
        key: &Key,
        proposal: ProposalOf<S>,
    ) -> Result<(), ProposeError> {
        let (name, began) = (proposal.name, Instant::now());
        let result = client.propose_as(key, proposal).await;
        self.checker.told(name, wait(began, self.patience), &plain(&result));
        result.map(|_| ())
    }

    /// Repeats a command until its outcome is known, at most `TRIES` times.
    async fn insist(&self, client: &Client<S::Service>, way: Way, proposal: ProposalOf<S>) {
        let (name, said) = (proposal.name, format!("{:?}", proposal.content));
        let mut attempt = match client.attempt(proposal) {
            Ok(attempt) => attempt,
            Err(error) => panic!("{said} cannot be proposed: {error}"),
        };
        self.checker.sent(name, way, || said.clone());
        let mut began = Instant::now();
        for tries_left in (0..TRIES).rev() {
            let result = attempt.outcome().await;
            self.checker.told(name, wait(began, self.patience), &plain(&result));
            match result {
                Err(ProposeError::NotCommitted { .. }) if tries_left > 0 => {
                    self.checker.sent(name, way, || format!("{said} again"));
                    began = Instant::now();
                }
                Err(ProposeError::Unknown { .. }) => {}
                _ => return,
            }
        }
    }
}

impl<S: Subject> Caller<S> {
    /// Proposes a command in the client's session.
    pub(super) async fn once(&mut self, monotonic: bool) {
        let proposal = self.next();
        let shared = &self.shared;
        let client = if monotonic { &shared.monotonic } else { &shared.client };
        let way = Way::Session(shared.line);
        let index = propose::<S>(client, &shared.checker, proposal, way, shared.patience).await;
        if let (true, Some(index)) = (monotonic, index) {
            shared.see(index);
        }
    }

    /// Proposes a command. If the client's timeout passes, proposes the same command again.
    pub(super) async fn insist(&mut self) {
        let (proposal, other) = (self.next(), self.chance.half());
        let shared = &self.shared;
        let (client, line) =
            if other { (&shared.other, shared.other_line) } else { (&shared.client, shared.line) };
        shared.insist(client, Way::Session(line), proposal).await;
    }

    /// Proposes a command, but stops waiting for the result after the time `after`.
    pub(super) async fn walk_away(&mut self, after: Duration) {
        let proposal = self.next();
        let name = proposal.name;
        let shared = &self.shared;
        let way = Way::Session(shared.line);
        let proposed = propose::<S>(&shared.client, &shared.checker, proposal, way, shared.patience);
        if runtime::timeout(after, proposed).await.is_err() {
            shared.checker.dropped(name);
        }
    }

    /// Proposes a command without a session. Makes only one attempt.
    pub(super) async fn alone(&mut self) {
        let proposal = self.next();
        let shared = &self.shared;
        let client = shared.client.without_session();
        propose::<S>(&client, &shared.checker, proposal, Way::Alone, shared.patience).await;
    }

    /// Proposes a command with a key. Sends the command through one of the client's two handles, or through both at the same time.
    /// Sometimes repeats a command that has already succeeded.
    pub(super) async fn keyed(&mut self) {
        let proposal = self.next();
        let shared = self.shared.clone();
        let number = shared.keys.fetch_add(1, Ordering::Relaxed);
        let key = Key { name: format!("client {}", shared.id), number };
        shared.checker.sent(proposal.name, Way::Key { lapses: shared.keys_lapse }, || {
            format!("{:?}", proposal.content)
        });
        if self.chance.once_in(4) {
            let first = shared.propose_as(&shared.client, &key, proposal.clone());
            let _ = join(first, shared.propose_as(&shared.other, &key, proposal.clone())).await;
        }
        for _ in 0..TRIES {
            let client = if self.chance.half() { &shared.client } else { &shared.other };
            match shared.propose_as(client, &key, proposal.clone()).await {
                Ok(()) if !self.chance.once_in(3) => return,
                Ok(()) | Err(ProposeError::Unknown { .. } | ProposeError::NotCommitted { .. }) => {}
                Err(_) => return,
            }
        }
    }

    /// Proposes commands through a new handle, which has a new session.
    pub(super) async fn newcomer(&mut self, commands: u64) {
        let first = self.chance.any();
        let proposals: Vec<_> = (0..commands).map(|_| self.next()).collect();
        let shared = &self.shared;
        let (client, line) = (shared.handles.handle(first), shared.checker.line(shared.lapses));
        for proposal in proposals {
            propose::<S>(&client, &shared.checker, proposal, Way::Session(line), shared.patience).await;
        }
    }

    /// Proposes several commands at the same time.
    pub(super) async fn burst(&mut self, commands: u64) {
        let proposals: Vec<_> = (0..commands).map(|_| self.next()).collect();
        let shared = &self.shared;
        let way = Way::Session(shared.line);
        let proposed = proposals
            .into_iter()
            .map(|proposal| propose::<S>(&shared.client, &shared.checker, proposal, way, shared.patience));
        join_all(proposed).await;
    }
}
