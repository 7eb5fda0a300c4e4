//! The service that simulated nodes run: the user's state machine inside a wrapper, in one of the two models.

mod messages;
mod wrapper;
mod encoding;
pub(crate) mod faults;

use std::marker::PhantomData;

use lovebird_core::service::primary_backup::{Primary, PrimaryBackup};
use lovebird_core::service::state_machine::StateMachine;
use lovebird_core::service::{OfBuild, Service};

use crate::workload::{AnswerOf, CommandOf, QueryOf, ReplyOf, SnapshotOf, Workload};

pub(crate) use encoding::{Formatters, encode};
pub use faults::Build;
pub(crate) use messages::nanos;
pub use messages::{Answer, PreState, ProposalId, ProposalKind, Query, Stamp, TaggedCommand};
pub use wrapper::{ApplyResult, IndexedSnapshot, Replica, Wrapper};

/// A workload in one of the two models.
pub trait Subject: Send + Sync + 'static {
    /// The workload.
    type Load: Workload;

    /// The service.
    type Service: Service<
            Proposal = TaggedCommand<<Self::Load as Workload>::Proposal>,
            Command = TaggedCommand<CommandOf<Self::Load>>,
            Reply = ReplyOf<Self::Load>,
            Query = Query<QueryOf<Self::Load>>,
            Answer = Answer<AnswerOf<Self::Load>>,
            Snapshot = IndexedSnapshot<SnapshotOf<Self::Load>>,
        >;

    /// Creates the service of this build, around a new state machine.
    fn service(wrapper: Wrapper<Self::Load>, build: Build) -> Self::Service;
}

/// A workload in the state machine model.
#[derive(Debug)]
pub struct StateMachineSubject<W>(PhantomData<W>);

impl<W: Workload<Proposal = CommandOf<W>>> Subject for StateMachineSubject<W> {
    type Load = W;
    type Service = OfBuild<Wrapper<W>>;

    fn service(wrapper: Wrapper<W>, build: Build) -> Self::Service {
        OfBuild { service: wrapper, newest: newest::<W>(build) }
    }
}

/// A workload in the primary-backup model.
#[derive(Debug)]
pub struct PrimaryBackupSubject<W>(PhantomData<W>);

impl<W> Subject for PrimaryBackupSubject<W>
where
    W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
{
    type Load = W;
    type Service = OfBuild<Primary<Wrapper<W>>>;

    fn service(wrapper: Wrapper<W>, build: Build) -> Self::Service {
        OfBuild { service: Primary(wrapper), newest: newest::<W>(build) }
    }
}

/// The newest version that a build supports.
fn newest<W: Workload>(build: Build) -> u32 {
    W::Machine::VERSION + u32::from(build == Build::Newer)
}
