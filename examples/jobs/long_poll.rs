//! The guide's long polls: one for the built-in server, and one for a program's own axum router.

use std::collections::BTreeMap;

use lovebird::embed::{self, NodeHandle};
use lovebird::serve::axum::{Json, extract::State};
use lovebird::serve::{App, Failure, Wait};
use tasks::{Command, Reply, Tasks};

async fn take(State(app): State<App<Tasks>>, wait: Wait) -> Result<Json<Reply>, Failure> {
    let choose = |free: &BTreeMap<u64, String>| (!free.is_empty()).then_some(Command::Take);
    let (_shard, taken) = app.propose_when(&wait, "free", (), choose, |it| *it != Reply::NothingToDo).await?;
    Ok(Json(taken.reply))
}

async fn any_free(node: State<NodeHandle<Tasks>>, wait: embed::Wait) -> Result<String, Failure> {
    let free = wait.until(&node.get()?.client(), "free", (), |free| !free.is_empty()).await?;
    Ok(format!("free tasks: {}\n", free.answer.len()))
}
