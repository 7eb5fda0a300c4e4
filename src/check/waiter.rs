//! A caller who waits for an answer, as a workload declares it.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::codec::CodecError;
use lovebird_core::service::encoding::Values;

use super::engine::{IsMet, Watched};
use super::values::encode_query;
use crate::Service;

/// A caller who [waits](crate::guide::waiting) on a key, for [`Workload::waiters`](super::Workload::waiters).
pub struct Waiter<S: Service> {
    key: String,
    query: S::Query,
    is_met: Option<IsMet>,
}

impl<S: Service> Waiter<S> {
    /// Waits for any change of the answer to `query`, other than in the order of its items. So each change needs an event with `key`.
    pub fn new(key: impl Into<String>, query: S::Query) -> Self {
        Waiter { key: key.into(), query, is_met: None }
    }

    /// Waits only for an answer that meets a condition. So an event is needed only when the condition becomes true.
    #[must_use]
    pub fn until(self, is_met: impl Fn(&S::Answer) -> bool + Send + Sync + 'static) -> Self {
        let is_met: IsMet = Arc::new(move |answer| Values::<S>::decode(answer).map(|answer| is_met(&answer)));
        Waiter { is_met: Some(is_met), ..self }
    }

    pub(super) fn erase(self, version: u32) -> Result<Watched, CodecError> {
        let query = Bytes::from(encode_query::<S>(&self.query, version, false)?);
        Ok(Watched { key: self.key, query, is_met: self.is_met })
    }
}

impl<S: Service> fmt::Debug for Waiter<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiter").field("key", &self.key).finish_non_exhaustive()
    }
}
