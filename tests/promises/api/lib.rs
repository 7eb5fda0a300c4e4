//! A program that uses everything that the releases let a program use. It must compile against the present crates.
//!
//! `scripts/api.py` type-checks it three times: `plain` without the crates' features, `featured` with them, and `madsim` for the simulator.
//! An error here means that the change breaks programs. Mend the change, never these files.
#![allow(warnings)]

include!("support.rs");

#[path = "lovebird_sometimes.rs"]
mod of_sometimes;
#[path = "lovebird_core.rs"]
mod of_core;
#[path = "lovebird_storage.rs"]
mod of_storage;
#[path = "lovebird_transport.rs"]
mod of_transport;
#[path = "lovebird_feeds.rs"]
mod of_feeds;
#[path = "lovebird_sqlite.rs"]
mod of_sqlite;
#[path = "lovebird_redb.rs"]
mod of_redb;
#[path = "lovebird_postgres.rs"]
mod of_postgres;
#[path = "lovebird_webhook.rs"]
mod of_webhook;
#[path = "lovebird_kafka.rs"]
mod of_kafka;
#[path = "lovebird.rs"]
mod of_lovebird;
#[path = "lovebird_tool.rs"]
mod of_tool;
#[path = "lovebird_simulation.rs"]
mod of_simulation;

/// Futures that are `Send` under a bound that the generator does not guess.
mod futures {
    use lovebird::{Client, GroupClient, Keyed, Service};

    fn of_one_group<S: Service<Proposal: Sync>>(client: &Client<S>, proposals: &[S::Proposal]) {
        crate::send(client.propose_all(proposals));
    }

    fn of_many_groups<S: Service<Proposal: Keyed + Sync>>(client: &GroupClient<S>, proposals: &[S::Proposal]) {
        crate::send(client.propose_all(proposals));
    }
}

/// `lovebird` exports these types from hidden modules, which the generator cannot see into.
mod failed_records {
    use lovebird::{FailedRecord, FailureKind, Operator};

    async fn records(operator: &Operator) -> Vec<(String, Option<Vec<FailedRecord>>)> {
        let answers = operator.failed_records().await;
        answers.into_iter().map(|(address, answer)| (address, answer.ok())).collect()
    }

    fn fields(record: FailedRecord) -> (u64, Option<FailureKind>, bool) {
        (record.index, record.failure, record.is_skipped)
    }

    const KINDS: &[FailureKind] = &[
        FailureKind::Panic,
        FailureKind::Time,
        FailureKind::Space,
        FailureKind::Abort,
    ];
}

/// Programs cannot name the bound of this function.
#[cfg(featured)]
mod statuses {
    use lovebird::embed::status;
    use lovebird::{InvalidPosition, ProposeError, QueryError, SubscribeError};

    fn of(a: ProposeError, b: QueryError, c: SubscribeError, d: InvalidPosition) -> [tonic::Status; 4] {
        [status(a), status(b), status(c), status(d)]
    }
}

/// The generator knows only the paths of macros.
mod macros {
    fn marks(condition: bool) {
        lovebird_sometimes::sometimes!("reached");
        lovebird_core::sometimes!(condition, "reached with a condition");
    }

    #[cfg(not(madsim))]
    fn parameters() -> [lovebird_postgres::Params; 3] {
        use lovebird_postgres::params;
        [params![], params![1_i64], params![1_i64, String::new(),]]
    }

    #[cfg(featured)]
    mod conformance {
        use std::sync::Arc;

        use lovebird_core::ports::transport::{Endpoint, Transport};

        struct Network;

        #[async_trait::async_trait]
        impl lovebird_transport::conformance::Fixture for Network {
            async fn start(&mut self, _: Arc<dyn Endpoint>) -> String {
                loop {}
            }
            async fn stop(&mut self, _: &str) {}
            async fn restart(&mut self, _: &str, _: Arc<dyn Endpoint>) {}
            fn transport(&self) -> Arc<dyn Transport> {
                loop {}
            }
        }

        fn run(_: impl Future<Output = ()>) {}

        lovebird_transport::transport_conformance!(run, Network);
    }
}
