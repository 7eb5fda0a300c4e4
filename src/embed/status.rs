//! Turns the errors of a node's calls into gRPC statuses.

use lovebird_core::error::{ProposeError, QueryError, SubscribeError};
use lovebird_core::format::position::InvalidPosition;
use tonic::{Code, Status};

/// Converts the error of a command, a read, a subscription or a position, as in `.map_err(status)?`. The code is the error's
/// `grpc_code`, so a command gets `UNAVAILABLE` only if it certainly has no effect.
#[allow(private_bounds, reason = "only the library's errors have a code")]
pub fn status(error: impl HasCode) -> Status {
    Status::new(error.code(), error.to_string())
}

pub(crate) trait HasCode: ToString {
    fn code(&self) -> Code;
}

impl HasCode for ProposeError {
    fn code(&self) -> Code {
        self.grpc_code().into()
    }
}

impl HasCode for QueryError {
    fn code(&self) -> Code {
        self.grpc_code().into()
    }
}

impl HasCode for SubscribeError {
    fn code(&self) -> Code {
        self.grpc_code().into()
    }
}

impl HasCode for InvalidPosition {
    fn code(&self) -> Code {
        Code::InvalidArgument
    }
}
