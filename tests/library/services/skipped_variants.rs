//! serde counts a variant with `#[serde(skip)]` when it writes, but not when it reads. No caller may get a wrong result from that.

use lovebird::{Context, Primary, PrimaryBackup, ProposeError, QueryError, Read, StateMachine};
use serde::{Deserialize, Serialize};

use lovebird_tests::in_memory::Cluster;

/// serde writes `Pay` as variant 2, and reads variant 2 as `Refund`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Step {
    Open,
    #[serde(skip)]
    #[expect(dead_code, reason = "only its position matters")]
    Draft,
    Pay,
    Refund,
}

/// Counts its commands. If a message contains no step, the service responds with `Pay`.
#[derive(Clone, Default)]
struct Shop(u64);

impl StateMachine for Shop {
    type Command = Option<Step>;
    type Reply = Step;
    type Query = Option<Step>;
    type Answer = (u64, Step);
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, step: Option<Step>) -> Step {
        self.0 += 1;
        step.map_or(Step::Pay, |_| Step::Open)
    }

    fn query(&self, _: &Context, step: Option<Step>) -> (u64, Step) {
        (self.0, step.map_or(Step::Pay, |_| Step::Open))
    }

    fn snapshot(&self, _: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _: u32, count: u64) {
        self.0 = count;
    }
}

impl PrimaryBackup for Shop {
    type Request = Option<Step>;

    fn execute(&self, _: &Context, step: Option<Step>) -> Option<Step> {
        Some(step.map_or(Step::Pay, |_| Step::Open))
    }
}

const ADVICE: &str = "#[serde(skip)]";

#[tokio::test(start_paused = true)]
async fn a_command_that_would_be_read_as_another_is_refused() {
    let cluster = Cluster::start(1, Shop::default).await;
    let client = cluster.client();
    let paid = client.propose(Some(Step::Pay)).await;
    assert!(
        matches!(&paid, Err(ProposeError::NotCommitted { reason, .. }) if reason.contains(ADVICE)),
        "{paid:?}"
    );
    assert_eq!(client.propose(Some(Step::Open)).await.unwrap().reply, Step::Open);
    assert_eq!(client.query(Some(Step::Open), Read::Linearizable).await.unwrap().answer.0, 1);
}

#[tokio::test(start_paused = true)]
async fn a_request_or_an_outcome_that_would_be_read_as_another_is_refused() {
    let cluster = Cluster::start(1, || Primary(Shop::default())).await;
    for request in [Some(Step::Pay), None] {
        let paid = cluster.client().propose(request).await;
        assert!(
            matches!(&paid, Err(ProposeError::NotCommitted { reason, .. }) if reason.contains(ADVICE)),
            "{paid:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_would_be_read_as_another_is_an_error() {
    let cluster = Cluster::start(1, Shop::default).await;
    let paid = cluster.client().propose(None).await;
    assert!(matches!(&paid, Err(ProposeError::Codec { reason, .. }) if reason.contains(ADVICE)), "{paid:?}");
}

#[tokio::test(start_paused = true)]
async fn a_query_or_an_answer_that_would_be_read_as_another_is_an_error() {
    let cluster = Cluster::start(1, Shop::default).await;
    for query in [Some(Step::Pay), None] {
        let paid = cluster.client().query(query, Read::Linearizable).await;
        assert!(
            matches!(&paid, Err(QueryError::Codec { reason, .. }) if reason.contains(ADVICE)),
            "{paid:?}"
        );
    }
}
