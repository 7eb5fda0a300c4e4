//! Says for each error whether a retry helps, and which HTTP status and gRPC code match it.
//!
//! Proxies and client libraries often repeat a request after 503 or `UNAVAILABLE`. So a command gets these codes only if it certainly has
//! no effect.

use super::{Cause, ProposeError, QueryError, SubscribeError};

/// An HTTP status and a gRPC code with the same meaning.
#[derive(Clone, Copy)]
pub(crate) struct Codes {
    pub(crate) http: u16,
    pub(crate) grpc: i32,
}

impl Codes {
    const INVALID: Codes = Codes { http: 400, grpc: 3 };
    const UNPROCESSABLE: Codes = Codes { http: 422, grpc: 3 };
    const DENIED: Codes = Codes { http: 403, grpc: 7 };
    pub(crate) const CONFLICT: Codes = Codes { http: 409, grpc: 9 };
    const GONE: Codes = Codes { http: 410, grpc: 9 };
    const ALREADY_DONE: Codes = Codes { http: 410, grpc: 6 };
    const OUT_OF_RANGE: Codes = Codes { http: 410, grpc: 11 };
    const INTERNAL: Codes = Codes { http: 500, grpc: 13 };
    const UNKNOWN: Codes = Codes { http: 500, grpc: 2 };
    pub(crate) const UNAVAILABLE: Codes = Codes { http: 503, grpc: 14 };
    const TIMEOUT: Codes = Codes { http: 504, grpc: 4 };

    /// The codes of a call that had no effect.
    fn without_effect(cause: Cause) -> Codes {
        match cause {
            // After `Closed`, another instance of the service may succeed.
            Cause::Temporary | Cause::Closed => Codes::UNAVAILABLE,
            Cause::Refused => Codes::INVALID,
            Cause::Denied => Codes::DENIED,
            Cause::UnfitType => Codes::INTERNAL,
            Cause::Skipped => Codes::UNPROCESSABLE,
        }
    }
}

impl ProposeError {
    /// Whether you should make the same call again, after a pause. If this is `true`, the repeated call may succeed, and the command still
    /// takes effect at most once. Limit your retries anyway: the cluster may stay down for a long time.
    ///
    /// | error | retryable | HTTP | gRPC |
    /// |---|---|---|---|
    /// | `NotCommitted`, [`Cause::Temporary`] | yes | 503 | `UNAVAILABLE` |
    /// | `NotCommitted`, [`Cause::Closed`] | no, but another client may succeed | 503 | `UNAVAILABLE` |
    /// | `NotCommitted`, [`Cause::Refused`] | no | 400 | `INVALID_ARGUMENT` |
    /// | `NotCommitted`, [`Cause::UnfitType`] | no | 500 | `INTERNAL` |
    /// | `NotCommitted`, [`Cause::Skipped`]; `KeyReused` | no | 422 | `INVALID_ARGUMENT` |
    /// | `NotCommitted`, [`Cause::Denied`] | no | 403 | `PERMISSION_DENIED` |
    /// | `Unknown`, [`Cause::Temporary`] | only under a key, and with the same key | 504 | `DEADLINE_EXCEEDED` |
    /// | `Unknown`, [`Cause::Closed`] | no | 504 | `DEADLINE_EXCEEDED` |
    /// | `Unknown`, [`Cause::Refused`] or [`Cause::Denied`] | no | 500 | `UNKNOWN` |
    /// | `Expired`, `KeyTooOld` | no | 410 | `FAILED_PRECONDITION` |
    /// | `ReplyGone` | no | 410 | `ALREADY_EXISTS` |
    /// | `Codec` | no | 500 | `INTERNAL` |
    ///
    /// `Unknown` from an [`Attempt`](crate::client::Attempt) is not retryable, because a new attempt would be a second command. You can
    /// still wait longer for the same attempt.
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            ProposeError::NotCommitted { cause: Cause::Temporary, .. }
                | ProposeError::Unknown { cause: Cause::Temporary, has_key: true, .. }
        )
    }

    /// The matching HTTP status, as in the [table](Self::is_retryable). After 400, 403, 422 and 503, the command certainly has no effect.
    pub fn http_status(&self) -> u16 {
        self.codes().http
    }

    /// The number of the matching gRPC code, as in the [table](Self::is_retryable). For tonic, pass it to `Code::from_i32`.
    pub fn grpc_code(&self) -> i32 {
        self.codes().grpc
    }

    fn codes(&self) -> Codes {
        match self {
            ProposeError::NotCommitted { cause, .. } => Codes::without_effect(*cause),
            ProposeError::Unknown { cause: Cause::Temporary | Cause::Closed, .. } => Codes::TIMEOUT,
            // This call was refused, but an earlier one may have taken effect.
            ProposeError::Unknown {
                cause: Cause::Refused | Cause::Denied | Cause::Skipped | Cause::UnfitType,
                ..
            } => Codes::UNKNOWN,
            ProposeError::Expired { .. } | ProposeError::KeyTooOld => Codes::GONE,
            ProposeError::KeyReused => Codes::UNPROCESSABLE,
            ProposeError::ReplyGone { .. } => Codes::ALREADY_DONE,
            ProposeError::Codec { .. } => Codes::INTERNAL,
        }
    }
}

impl QueryError {
    /// Whether the same query may succeed if you ask again, after a pause.
    ///
    /// | error | retryable | HTTP | gRPC |
    /// |---|---|---|---|
    /// | `Unavailable`, [`Cause::Temporary`] | yes | 503 | `UNAVAILABLE` |
    /// | `Unavailable`, [`Cause::Closed`] | no, but another client may succeed | 503 | `UNAVAILABLE` |
    /// | `Unavailable`, [`Cause::Denied`] | no | 403 | `PERMISSION_DENIED` |
    /// | `Unavailable`, [`Cause::Refused`] | no: the replay for a past state has failed | 500 | `INTERNAL` |
    /// | `NotKept` | no | 410 | `OUT_OF_RANGE` |
    /// | `Codec`, because the query is too large | no | 413 | `INVALID_ARGUMENT` |
    /// | `Codec`, `Panicked` | no | 500 | `INTERNAL` |
    pub fn is_retryable(&self) -> bool {
        matches!(self, QueryError::Unavailable { cause: Cause::Temporary, .. })
    }

    /// The matching HTTP status, as in the [table](Self::is_retryable).
    pub fn http_status(&self) -> u16 {
        self.codes().http
    }

    /// The number of the matching gRPC code, as in the [table](Self::is_retryable).
    pub fn grpc_code(&self) -> i32 {
        self.codes().grpc
    }

    fn codes(&self) -> Codes {
        match self {
            QueryError::Unavailable { cause: Cause::Refused, .. } => Codes::INTERNAL,
            QueryError::NotKept { .. } => Codes::OUT_OF_RANGE,
            QueryError::Unavailable { cause, .. } => Codes::without_effect(*cause),
            QueryError::Codec { is_too_large: true, .. } => Codes { http: 413, ..Codes::INVALID },
            QueryError::Codec { .. } | QueryError::Panicked { .. } => Codes::INTERNAL,
        }
    }
}

impl SubscribeError {
    /// Whether the same subscription may succeed if you try again. A subscription retries after temporary failures by itself. So this is
    /// `true` only for the error that [`fail_without_quorum`](crate::client::subscription::Subscription::fail_without_quorum) asks for.
    ///
    /// | error | HTTP | gRPC |
    /// |---|---|---|
    /// | `Purged` | 410 | `OUT_OF_RANGE` |
    /// | `OtherCluster` | 410 | `FAILED_PRECONDITION` |
    /// | `Ended`, [`Cause::Closed`] or [`Cause::Temporary`] | 503 | `UNAVAILABLE` |
    /// | `Ended`, [`Cause::Denied`] | 403 | `PERMISSION_DENIED` |
    /// | `Ended`, [`Cause::Refused`]; `Codec` | 500 | `INTERNAL` |
    pub fn is_retryable(&self) -> bool {
        matches!(self, SubscribeError::Ended { cause: Cause::Temporary, .. })
    }

    /// The matching HTTP status, as in the [table](Self::is_retryable).
    pub fn http_status(&self) -> u16 {
        self.codes().http
    }

    /// The number of the matching gRPC code, as in the [table](Self::is_retryable).
    pub fn grpc_code(&self) -> i32 {
        self.codes().grpc
    }

    fn codes(&self) -> Codes {
        match self {
            SubscribeError::Purged { .. } => Codes::OUT_OF_RANGE,
            SubscribeError::OtherCluster { .. } => Codes::GONE,
            SubscribeError::Ended { cause: Cause::Refused, .. } => Codes::INTERNAL,
            SubscribeError::Ended { cause, .. } => Codes::without_effect(*cause),
            SubscribeError::Codec { .. } => Codes::INTERNAL,
        }
    }
}
