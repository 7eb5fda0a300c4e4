//! Gives the nodes of all stories one type, so that their code is compiled once.

use lovebird_core::service::{Erased, Model, Service};

/// A service without its types. Only clients outside the node can use it.
pub(super) struct AnyService(Erased);

impl AnyService {
    pub(super) fn of(service: impl Service) -> AnyService {
        AnyService(service.erase())
    }
}

impl Service for AnyService {
    type Proposal = ();
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    const MODEL: Model = Model::StateMachine;

    fn erase(self) -> Erased {
        self.0
    }
}
