//! Services. Users implement a service, and the nodes replicate it.
//!
//! | to write | implement | start the node with |
//! |---|---|---|
//! | a service whose commands run on every replica | [`StateMachine`] | the service |
//! | a service whose requests run on one node, for example to call other services | [`StateMachine`] and [`PrimaryBackup`] | [`Primary`] around the service |
//! | a service whose state does not fit into memory | [`DiskStateMachine`](on_disk::DiskStateMachine) | [`OnDisk`](on_disk::OnDisk) around the service |
//!
//! Both models give each command a log index and a reply. [`state_machine`] says which threads call the service, and what happens after a
//! panic.
//!
//! [`Context`](context::Context) gives commands and queries their log index, log time, version, and random numbers. `machine` connects the
//! users' types to the replica, and `panics` catches panics in the users' code. `events` collects what `apply` emits, and [`text`] shows
//! the users' values to people.

pub mod state_machine;
pub mod primary_backup;
pub mod on_disk;
#[doc(hidden)]
pub mod allowance;
pub mod context;
pub mod event_type;
pub mod reshaping;
pub mod text;
#[doc(hidden)]
pub mod encoding;
#[doc(hidden)]
pub mod detached;
#[doc(hidden)]
pub mod outline;
#[doc(hidden)]
pub mod wakes;
#[cfg(madsim)]
#[doc(hidden)]
pub mod observed;

mod nothing;
pub(crate) mod events;
pub(crate) mod machine;
pub(crate) mod panics;

use std::{fmt, io};

pub use crate::format::model::Model;
pub use nothing::NoService;

use crate::format::codec::{Data, Encoding};
use crate::service::event_type::Events;
use crate::service::machine::{Machine, erase, erase_primary};
use crate::service::primary_backup::{Primary, PrimaryBackup};
use crate::service::state_machine::{Snapshot, StateMachine};

/// A service in one of the two models. Nodes and clients use this trait. Do not implement it yourself: every [`StateMachine`] is a service.
/// For the primary-backup model, wrap your [`PrimaryBackup`] in [`Primary`].
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service",
    label = "expected a `StateMachine`, an `OnDisk<_>` or a `Primary<_>`",
    note = "if `{Self}` is a `DiskStateMachine`, wrap it: the service is `OnDisk::new(…)`, and its type is `OnDisk<{Self}>`",
    note = "for a state in memory, implement `StateMachine`"
)]
pub trait Service: Send + 'static {
    /// The type that clients propose: the command, or the request in the primary-backup model.
    type Proposal: Data;
    /// The type of the commands in the log. Subscribers get commands of this type.
    type Command: Data;
    /// The result of a command.
    type Reply: Data;
    /// A question about the state.
    type Query: Data;
    /// The result of a query.
    type Answer: Data;
    /// The captured state.
    type Snapshot: Snapshot;

    /// The model.
    const MODEL: Model;

    /// The type of the events.
    #[doc(hidden)]
    const EVENTS: Events = Events::UNTYPED;

    /// Whether the state is in a store.
    #[doc(hidden)]
    const IS_ON_DISK: bool = false;

    /// The most files that a replica has open beside the log, which all groups share.
    #[doc(hidden)]
    const OPEN_FILES: u64 = 0;

    /// The first version that is self-describing.
    #[doc(hidden)]
    const DESCRIBED_SINCE: Option<u32> = None;

    /// The newest version that a proposal of this build can need.
    #[doc(hidden)]
    const PROPOSAL_VERSION_MAX: u32 = 1;

    /// The version that a proposal needs, as far as its client can tell.
    #[doc(hidden)]
    fn version_of_proposal(_proposal: &Self::Proposal) -> u32 {
        1
    }

    /// Hides the service's types.
    #[doc(hidden)]
    fn erase(self) -> Erased;
}

/// A [`Service`] whose state a test can look at. Do not implement it yourself.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a service",
    label = "expected a `StateMachine`, an `OnDisk<_>` or a `Primary<_>`",
    note = "if `{Self}` is a `DiskStateMachine`, wrap it: the service is `OnDisk::new(…)`, and its type is `OnDisk<{Self}>`",
    note = "for a state in memory, implement `StateMachine`"
)]
pub trait HasState: Service {
    /// The state machine itself, or for a state on disk, the view that its queries get.
    type State: 'static;
}

#[diagnostic::do_not_recommend]
impl<S: StateMachine> HasState for S {
    type State = S;
}

impl<S: PrimaryBackup> HasState for Primary<S> {
    type State = S;
}

impl<S: on_disk::DiskStateMachine> HasState for on_disk::OnDisk<S> {
    type State = <S::Store as on_disk::Store>::View;
}

/// Makes a service behave like an older build that supports only versions up to `newest`. Used to simulate upgrades.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct OfBuild<S> {
    /// The service.
    pub service: S,
    /// The newest version that the build supports.
    pub newest: u32,
}

#[diagnostic::do_not_recommend]
impl<S: Service> Service for OfBuild<S> {
    type Proposal = S::Proposal;
    type Command = S::Command;
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = S::Snapshot;

    const MODEL: Model = S::MODEL;
    const EVENTS: Events = S::EVENTS;
    const IS_ON_DISK: bool = S::IS_ON_DISK;
    const OPEN_FILES: u64 = S::OPEN_FILES;
    const PROPOSAL_VERSION_MAX: u32 = S::PROPOSAL_VERSION_MAX;
    const DESCRIBED_SINCE: Option<u32> = S::DESCRIBED_SINCE;

    fn version_of_proposal(proposal: &S::Proposal) -> u32 {
        S::version_of_proposal(proposal)
    }

    fn erase(self) -> Erased {
        let Erased(mut machine) = self.service.erase();
        machine.support(self.newest);
        Erased(machine)
    }
}

/// A service whose types are hidden.
pub struct Erased(pub(crate) Box<dyn Machine>);

impl Erased {
    /// Restores a written state, and writes it again. Only for tests of a service's `restore`.
    #[doc(hidden)]
    pub fn restore_and_write(mut self, version: u32, mut state: &[u8]) -> io::Result<Vec<u8>> {
        self.0.restore(version, &mut state)?;
        let mut written = Vec::new();
        self.0.capture(version).map_err(io::Error::other)?(&mut written)?;
        Ok(written)
    }
}

impl fmt::Debug for Erased {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Erased").finish_non_exhaustive()
    }
}

// Without the attribute, the compiler tells the author of a `DiskStateMachine` to implement `StateMachine`.
#[diagnostic::do_not_recommend]
impl<S: StateMachine> Service for S {
    type Proposal = S::Command;
    type Command = S::Command;
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = S::Snapshot;

    const MODEL: Model = Model::StateMachine;
    const EVENTS: Events = S::EVENTS;
    const PROPOSAL_VERSION_MAX: u32 = S::VERSION;
    const DESCRIBED_SINCE: Option<u32> = match S::ENCODING {
        Encoding::Bincode => None,
        Encoding::SelfDescribing => Some(S::ENCODING_SINCE),
    };

    fn version_of_proposal(command: &S::Command) -> u32 {
        S::version_needed(command)
    }

    fn erase(self) -> Erased {
        Erased(erase(self))
    }
}

impl<S: PrimaryBackup> Service for Primary<S> {
    type Proposal = S::Request;
    type Command = S::Command;
    type Reply = S::Reply;
    type Query = S::Query;
    type Answer = S::Answer;
    type Snapshot = S::Snapshot;

    const MODEL: Model = Model::PrimaryBackup;
    const EVENTS: Events = S::EVENTS;
    const DESCRIBED_SINCE: Option<u32> = S::DESCRIBED_SINCE;

    fn erase(self) -> Erased {
        Erased(erase_primary(self.0))
    }
}
