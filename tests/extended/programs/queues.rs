//! Named queues of jobs, on which callers wait. `--groups` splits them into shards.

use std::collections::{BTreeMap, VecDeque};
use std::process::ExitCode;

use lovebird::serve::axum::extract::{Path, State};
use lovebird::serve::axum::routing::post;
use lovebird::serve::axum::{Json, Router};
use lovebird::serve::{App, Failure, Server, Wait};
use lovebird::{Context, Encoding, Event, Events, Keyed, StateMachine};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Whoever takes this job gets nothing, as if another worker had been faster.
const LOST_JOB: u64 = 0;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Queues(BTreeMap<String, VecDeque<u64>>);

#[derive(Serialize, Deserialize, JsonSchema)]
enum Command {
    Add { queue: String, job: u64 },
    Take { queue: String },
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Query {
    queue: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Length {
    jobs: usize,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct Added {
    queue: String,
}

impl Event for Added {
    fn keys(&self) -> Vec<String> {
        vec![self.queue.clone()]
    }
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        let (Command::Add { queue, .. } | Command::Take { queue }) = self;
        queue.as_bytes()
    }
}

impl Keyed for Query {
    fn key(&self) -> &[u8] {
        self.queue.as_bytes()
    }
}

impl StateMachine for Queues {
    const ENCODING: Encoding = Encoding::SelfDescribing;
    const EVENTS: Events = Events::of::<Added>();

    type Command = Command;
    type Reply = Option<u64>;
    type Query = Query;
    type Answer = Length;
    type Snapshot = Queues;

    fn apply(&mut self, context: &Context, command: Command) -> Option<u64> {
        match command {
            Command::Add { queue, job } => {
                self.0.entry(queue.clone()).or_default().push_back(job);
                context.emit(&Added { queue });
                None
            }
            Command::Take { queue } => self.0.get_mut(&queue)?.pop_front().filter(|job| *job != LOST_JOB),
        }
    }

    fn query(&self, _: &Context, Query { queue }: Query) -> Length {
        Length { jobs: self.0.get(&queue).map_or(0, VecDeque::len) }
    }

    fn snapshot(&self, _: u32) -> Queues {
        self.clone()
    }

    fn restore(&mut self, _: u32, queues: Queues) {
        *self = queues;
    }
}

async fn take(
    app: State<App<Queues>>,
    Path(queue): Path<String>,
    wait: Wait,
) -> Result<Json<Option<u64>>, Failure> {
    let choose = |length: &Length| (length.jobs > 0).then(|| Command::Take { queue: queue.clone() });
    let (_, taken) =
        app.propose_when(&wait, &queue, Query { queue: queue.clone() }, choose, Option::is_some).await?;
    Ok(Json(taken.reply))
}

pub fn main() -> ExitCode {
    let routes = Router::new().route("/take/{queue}", post(take));
    Server::new(Queues::default)
        .groups("queues", 0)
        .described_events::<Added>()
        .openapi()
        .routes(routes)
        .main()
}
