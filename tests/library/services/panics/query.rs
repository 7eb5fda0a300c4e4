//! Queries that panic.

use futures_util::future::join_all;
use lovebird::{QueryError, Read};
use lovebird_tests::in_memory::{Cluster, quick};

use crate::services::traps::{Answer, Command, Question, Trap, Traps};

#[tokio::test(start_paused = true)]
async fn a_query_that_panics_does_not_affect_other_queries() {
    let mut cluster = Cluster::start_with(1, quick(), |_| Traps::default()).await;
    let client = cluster.client_at("client", &[1]);
    client.propose(Command::Add(7)).await.unwrap();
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
    assert_eq!(client.propose(Command::Add(1)).await.unwrap().reply, 8, "the node must continue");
    cluster.kill_all().await;
}
