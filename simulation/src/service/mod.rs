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

pub(crate) use encoding::{Shown, encode};
pub use faults::Build;
pub(crate) use messages::nanos;
pub use messages::{Answer, Mark, Met, Moment, Name, Question, Tagged};
pub use wrapper::{Applied, Captured, Replica, Watched};

/// A workload in one of the two models.
pub trait Subject: Send + Sync + 'static {
    /// The workload.
    type Load: Workload;

    /// The service.
    type Service: Service<
            Proposal = Tagged<<Self::Load as Workload>::Proposal>,
            Command = Tagged<CommandOf<Self::Load>>,
            Reply = ReplyOf<Self::Load>,
            Query = Question<QueryOf<Self::Load>>,
            Answer = Answer<AnswerOf<Self::Load>>,
            Snapshot = Captured<SnapshotOf<Self::Load>>,
        >;

    /// Creates the service of this build, around a new state machine.
    fn service(watched: Watched<Self::Load>, build: Build) -> Self::Service;
}

/// A workload in the state machine model.
#[derive(Debug)]
pub struct Replicated<W>(PhantomData<W>);

impl<W: Workload<Proposal = CommandOf<W>>> Subject for Replicated<W> {
    type Load = W;
    type Service = OfBuild<Watched<W>>;

    fn service(watched: Watched<W>, build: Build) -> Self::Service {
        OfBuild { service: watched, newest: newest::<W>(build) }
    }
}

/// A workload in the primary-backup model.
#[derive(Debug)]
pub struct BackedUp<W>(PhantomData<W>);

impl<W> Subject for BackedUp<W>
where
    W: Workload<Machine: PrimaryBackup<Request = <W as Workload>::Proposal>>,
{
    type Load = W;
    type Service = OfBuild<Primary<Watched<W>>>;

    fn service(watched: Watched<W>, build: Build) -> Self::Service {
        OfBuild { service: Primary(watched), newest: newest::<W>(build) }
    }
}

/// The newest version that a build supports.
fn newest<W: Workload>(build: Build) -> u32 {
    W::Machine::VERSION + u32::from(build == Build::Newer)
}
