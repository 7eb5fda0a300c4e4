//! The ways in which clients read.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::client::Client;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::{Caller, Shared};
use crate::check::{Invariant, ReadRequest};
use crate::lock;
use crate::plan::ReadKind;
use crate::service::{Answer, Query, Subject, encode};
use crate::workload::QueryOf;

impl<S: Subject> Shared<S> {
    /// Sends a query. Returns the log index of the answer.
    async fn query(
        &self,
        client: &Client<S::Service>,
        read: Read,
        request: ReadRequest,
        query: QueryOf<S::Load>,
    ) -> Option<u64> {
        let number = self.checker.on_read(&request);
        match client.query(Query::User(query), read).await {
            Ok(answered) => match answered.answer {
                Answer::User(answer, context) => {
                    self.checker.on_answer(
                        number,
                        request,
                        answered.index,
                        encode::<S::Service>(&answer),
                        context,
                    );
                    return Some(answered.index);
                }
                Answer::Digest(..) | Answer::Large(_) => {
                    let message = format!("client {} got the answer to another query", self.id);
                    self.checker.violation(Invariant::Linearizable, message);
                }
            },
            Err(error) => self.checker.on_read_error(number, &request, &error),
        }
        None
    }
}

impl<S: Subject> Caller<S> {
    /// Sends several reads to one node, a millisecond apart. So a read may arrive while the node still asks the leader about an earlier
    /// read.
    pub(super) async fn read_burst(&mut self, reads: u64) {
        let queries: Vec<_> = (0..reads).map(|_| lock(&self.shared.earlier).query(&mut self.rng)).collect();
        let shared = &self.shared;
        let calls = (0..).zip(queries).map(|(position, query)| async move {
            runtime::sleep(Duration::from_millis(position)).await;
            let (kind, index_min) = (ReadKind::Linearizable.kind(), shared.checker.highest_observed());
            let invariant = Invariant::Linearizable;
            let request = ReadRequest {
                kind,
                client: shared.id,
                query: encode::<S::Service>(&query),
                index_min,
                invariant,
            };
            shared.query(&shared.other, Read::Linearizable, request, query).await;
        });
        join_all(calls).await;
    }

    /// Sends one read. Each kind of read has its own guarantee.
    pub(super) async fn read(&mut self, read_kind: ReadKind) {
        let shared = &self.shared;
        let (observed, seen) =
            (shared.checker.highest_observed(), shared.monotonic_index.load(Ordering::Relaxed));
        let Shared { client, monotonic, other, .. } = &**shared;
        let (handle, read, index_min) = match read_kind {
            ReadKind::Linearizable => (client, Read::Linearizable, observed),
            // If clocks drift, a lease guarantees nothing. But the answer must still match the state at its log index.
            ReadKind::Lease => (client, Read::Lease, if shared.clocks_are_right { observed } else { 0 }),
            ReadKind::AtLeast(ahead) => (other, Read::AtLeast(observed + ahead), observed + ahead),
            // `other` must see everything that `monotonic` has seen.
            ReadKind::AfterOtherHandle => (other, Read::AtLeast(monotonic.seen()), seen),
            ReadKind::Stale => (client, Read::Stale, 0),
            ReadKind::Monotonic => (monotonic, Read::Stale, seen),
            ReadKind::MonotonicLinearizable => (monotonic, Read::Linearizable, observed.max(seen)),
        };
        let invariant = match read_kind {
            ReadKind::Linearizable | ReadKind::Lease | ReadKind::MonotonicLinearizable => {
                Invariant::Linearizable
            }
            _ => Invariant::ReadsNeverGoBack,
        };
        let query = lock(&shared.earlier).query(&mut self.rng);
        let request = ReadRequest {
            kind: read_kind.kind(),
            client: shared.id,
            query: encode::<S::Service>(&query),
            index_min,
            invariant,
        };
        let index = shared.query(handle, read, request, query).await;
        if let (ReadKind::Monotonic | ReadKind::MonotonicLinearizable, Some(index)) = (read_kind, index) {
            shared.observe_index(index);
        }
    }
}
