//! The arguments and the results of an [`Operator`](crate::Operator), who changes the members and takes backups.
//!
//! Some methods take a [`Transport`]. Pass [`Node::transport`](crate::Node::transport), or a `GrpcTransport` in a program without a node.

#[cfg(not(madsim))]
pub use crate::builder::{init_cluster, remove_data};
#[cfg(not(madsim))]
pub use crate::connect::operate_tls;
pub use lovebird_core::client::operator::{CatchingUp, Export, OperatorError, Piece, ZoneMap};
#[doc(inline)]
pub use lovebird_core::format::skip::FailureKind;
#[doc(inline)]
pub use lovebird_core::ports::transport::skips::FailedRecord;
pub use lovebird_core::ports::transport::{
    Change, HistoryReply, MembershipVersion, Question, RecordText, Standing, Transport,
};
pub use lovebird_core::session::{KeyBudgets, KeyUsage};
#[cfg(not(madsim))]
pub use lovebird_transport::{GrpcTransport, Security};
