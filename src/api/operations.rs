//! The arguments and the results of an [`Operator`](crate::Operator), who changes the members and takes backups.

#[cfg(not(madsim))]
pub use crate::builder::remove_data;
#[cfg(not(madsim))]
pub use crate::connect::operate_tls;
pub use lovebird_core::client::operator::{CatchingUp, Export, OperatorError, Piece, ZoneMap};
#[doc(inline)]
pub use lovebird_core::format::skip::FailureKind;
#[doc(inline)]
pub use lovebird_core::ports::transport::skips::FailedRecord;
pub use lovebird_core::ports::transport::{Change, MembershipVersion, Standing};
pub use lovebird_core::session::{KeyBudgets, KeyUsage};
