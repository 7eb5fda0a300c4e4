//! The route that asks a job.

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::MethodRouter;
use serde::Serialize;

use super::Mount;
use crate::jobs::JobClient;
use crate::serve::app::Common;
use crate::serve::{Call, Failure, routes};
use crate::{Keyed, Read, StateMachine};

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Body<A> {
    Answer(A),
    Answers(Vec<A>),
}

pub(super) fn routes<J: StateMachine<Query: Clone>>(
    mount: &Mount,
    common: &Common,
    route: MethodRouter<JobClient<J>>,
) -> Router {
    let job = JobClient::new(common.node.lazy_groups(&mount.name));
    Router::new().route(&mount.below("queries"), route).with_state(job)
}

pub(super) async fn query<J: StateMachine<Query: Keyed + Clone>>(
    State(job): State<JobClient<J>>,
    call: Call,
) -> Result<Response, Failure> {
    let query = call.json()?;
    routes::answer(&Body::Answer(for_call(&job, &call)?.query(query).await?))
}

pub(super) async fn query_all<J: StateMachine<Query: Clone>>(
    State(job): State<JobClient<J>>,
    call: Call,
) -> Result<Response, Failure> {
    let query = call.json()?;
    routes::answer(&Body::Answers(for_call(&job, &call)?.query_all(query).await?))
}

fn for_call<J: StateMachine<Query: Clone>>(job: &JobClient<J>, call: &Call) -> Result<JobClient<J>, Failure> {
    if matches!(call.read(), Read::AsOf(_) | Read::AtLeast(_)) || call.group.is_some() {
        return Err(Failure::invalid(
            "a job answers from its live version: leave out at, at-least and group",
        ));
    }
    Ok(job.with_timeout(call.time_left()))
}
