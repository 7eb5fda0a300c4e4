//! The service that simulated nodes run: the user's state machine inside a wrapper, in one of the two models.

mod messages;
mod wrapper;
mod snapshot;
mod encoding;
mod builds;
mod panics;
mod version;
pub(crate) mod faults;

use std::marker::PhantomData;

use lovebird_core::service::primary_backup::{Primary, PrimaryBackup};
use lovebird_core::service::{OfBuild, Service};

use crate::workload::{AnswerOf, CommandOf, QueryOf, ReplyOf, Workload};

pub(crate) use builds::Builds;
pub(crate) use encoding::{Formatters, decode_command, encode, is_same, outline};
pub use faults::Build;
pub use messages::{Answer, PreState, ProposalId, ProposalKind, Query, Stamp, TaggedCommand};
pub(crate) use messages::{StampEvent, nanos};
pub use snapshot::IndexedSnapshot;
pub(crate) use snapshot::restored_copy;
pub(crate) use version::Version;
pub use wrapper::{ApplyResult, Replica, Wrapper};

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
            Snapshot = IndexedSnapshot<<Self::Load as Workload>::Machine>,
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
        OfBuild { service: wrapper, newest: build.newest::<W::Machine>() }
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
        OfBuild { service: Primary(wrapper), newest: build.newest::<W::Machine>() }
    }
}

/// Panics like user code, but prints nothing, because many runs cause such panics on purpose.
pub(crate) fn panic_silently(text: &str) -> ! {
    std::panic::resume_unwind(Box::new(text.to_owned()))
}
