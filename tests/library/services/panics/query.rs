//! Queries that panic.

use futures_util::future::join_all;
use lovebird::{Context, QueryError, Read, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use lovebird_tests::in_memory::{Cluster, quick};

/// A state machine that adds numbers. Some queries make it panic.
#[derive(Default)]
struct PanickingSum(u64);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum Question {
    Sum,
    PanicInQuery,
    PanicInDecoding(Trap),
    PanicInEncoding,
}

/// This value can be encoded, but decoding it panics.
#[derive(Clone, Copy, Debug)]
struct Trap;

impl Serialize for Trap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_unit()
    }
}

impl<'de> Deserialize<'de> for Trap {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        panic!("out of luck while decoding")
    }
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
enum Answer {
    Sum(u64),
    Panic,
}

impl Serialize for Answer {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Answer::Sum(sum) => serializer.serialize_newtype_variant("Answer", 0, "Sum", sum),
            Answer::Panic => panic!("out of luck while encoding"),
        }
    }
}

impl StateMachine for PanickingSum {
    type Command = u64;
    type Reply = u64;
    type Query = Question;
    type Answer = Answer;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, question: Question) -> Answer {
        match question {
            Question::PanicInQuery => panic!("out of luck while answering"),
            Question::PanicInEncoding => Answer::Panic,
            Question::Sum | Question::PanicInDecoding(_) => Answer::Sum(self.0),
        }
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, sum: u64) {
        self.0 = sum;
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_that_panics_does_not_affect_other_queries() {
    let mut cluster = Cluster::start_with(1, quick(), |_| PanickingSum::default()).await;
    let client = cluster.client_at("client", &[1]);
    client.propose(7).await.unwrap();
    let questions = [
        Question::Sum,
        Question::PanicInQuery,
        Question::Sum,
        Question::PanicInDecoding(Trap),
        Question::PanicInEncoding,
        Question::Sum,
    ];
    for read in [Read::Stale, Read::Linearizable] {
        // Queries that are sent together share one message.
        let answers = join_all(questions.map(|question| client.query(question, read))).await;
        for (question, answer) in questions.iter().zip(answers) {
            match question {
                Question::Sum => assert_eq!(answer.unwrap().answer, Answer::Sum(7)),
                _ => assert_eq!(answer, Err(QueryError::Panicked { index: 1 }), "{question:?}"),
            }
        }
    }
    assert_eq!(client.propose(1).await.unwrap().reply, 8, "the node must continue");
    cluster.kill_all().await;
}
