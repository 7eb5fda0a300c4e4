//! The steps of a run that need the workload's types. The rest of a run calls them through a trait object, so it is
//! compiled once, and not for each workload.

use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird_core::client::Client;
use lovebird_core::client::subscription::{Event, Logged};
use lovebird_core::error::{QueryError, SubscribeError};
use lovebird_core::ports::transport::Read;
use lovebird_core::service::NoService;
use lovebird_transport::MemoryNetwork;

use crate::check::{Checker, ProposeMode, Retention, Session, diagnose, replay};
use crate::clients::{Clients, Subscribers, propose};
use crate::feeds::{self, Declared};
use crate::plan::{Plan, Rng};
use crate::service::{Answer, Builds, Formatters, ProposalId, ProposalKind, Query, Subject, TaggedCommand};
use crate::workload::Workload;

/// One attempt of the probe to get a command committed.
pub(super) struct ProbeCommand<'a> {
    pub(super) name: ProposalId,
    pub(super) session: Session,
    pub(super) timeout: Duration,
    pub(super) rng: &'a mut Rng,
}

/// The digest of a replica's state.
pub(super) struct StateDigest {
    pub(super) index: u64,
    pub(super) digest: u64,
}

/// A [`Subject`] without its types.
pub(super) trait AnySubject: Send + Sync {
    fn builds(&self) -> Builds;

    fn new_checker(&self, keep: Retention) -> Checker;

    fn declare_feeds(&self, plan: &Plan, checker: &Checker) -> Option<Declared>;

    fn start_clients(
        &self,
        plan: &Plan,
        network: &MemoryNetwork,
        checker: &Checker,
    ) -> (Clients, Subscribers);

    /// Proposes a new command of the workload. Returns whether it was acknowledged.
    fn propose<'a>(
        &self,
        client: &Client<NoService>,
        checker: &'a Checker,
        command: ProbeCommand<'_>,
    ) -> LocalBoxFuture<'a, bool>;

    /// Subscribes, and returns the log index of the first record. Returns `None` if a state comes instead.
    fn first_record(
        &self,
        client: &Client<NoService>,
        from: u64,
    ) -> LocalBoxFuture<'static, Result<Option<u64>, SubscribeError>>;

    /// Asks the client's node for its state. Returns `None` if it answers another query.
    fn state(
        &self,
        client: &Client<NoService>,
    ) -> LocalBoxFuture<'static, Result<Option<StateDigest>, QueryError>>;

    /// Checks the replies and the answers against a replay of the log.
    fn replay(&self, checker: &Checker);

    /// Checks that the service is deterministic. This runs after the simulation has ended.
    fn diagnose(&self, checker: &Checker, seed: u64);
}

struct Typed<S>(PhantomData<S>);

pub(super) fn erase<S: Subject>() -> &'static dyn AnySubject {
    &Typed::<S>(PhantomData)
}

impl<S: Subject> AnySubject for Typed<S> {
    fn builds(&self) -> Builds {
        Builds::of::<S>()
    }

    fn new_checker(&self, keep: Retention) -> Checker {
        Checker::new(Formatters::of::<S::Load>(), S::Load::digest(&S::Load::machine()), keep)
    }

    fn declare_feeds(&self, plan: &Plan, checker: &Checker) -> Option<Declared> {
        feeds::declare::<S>(plan, checker)
    }

    fn start_clients(
        &self,
        plan: &Plan,
        network: &MemoryNetwork,
        checker: &Checker,
    ) -> (Clients, Subscribers) {
        (Clients::start::<S>(plan, network, checker), Subscribers::start::<S>(plan, network, checker))
    }

    fn propose<'a>(
        &self,
        client: &Client<NoService>,
        checker: &'a Checker,
        command: ProbeCommand<'_>,
    ) -> LocalBoxFuture<'a, bool> {
        let ProbeCommand { name, session, timeout, rng } = command;
        let client = client.retyped();
        let content = S::Load::next(name.client, rng);
        let proposal = TaggedCommand { mark: ProposalKind::Plain, name, content, pre_state: None };
        Box::pin(async move {
            propose::<S>(&client, checker, proposal, ProposeMode::Session(session), timeout).await.is_some()
        })
    }

    fn first_record(
        &self,
        client: &Client<NoService>,
        from: u64,
    ) -> LocalBoxFuture<'static, Result<Option<u64>, SubscribeError>> {
        let mut subscription = client.retyped::<S::Service>().subscribe(from);
        Box::pin(async move {
            Ok(match subscription.next().await? {
                Event::Record(Logged { index, .. }) | Event::Wake { index, .. } => Some(index),
                Event::State { .. } => None,
            })
        })
    }

    fn state(
        &self,
        client: &Client<NoService>,
    ) -> LocalBoxFuture<'static, Result<Option<StateDigest>, QueryError>> {
        let client = client.retyped::<S::Service>();
        Box::pin(async move {
            Ok(match client.query(Query::Digest, Read::Stale).await?.answer {
                Answer::Digest(index, digest) => Some(StateDigest { index, digest }),
                Answer::User(..) | Answer::Large(_) => None,
            })
        })
    }

    fn replay(&self, checker: &Checker) {
        replay::<S::Load>(checker);
    }

    fn diagnose(&self, checker: &Checker, seed: u64) {
        diagnose::<S::Load>(checker, seed);
    }
}
