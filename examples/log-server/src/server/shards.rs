//! Creates and deletes the shards of a log.
//!
//! A log enters the catalog before it gets its shards, and leaves it after it has lost them. So after a crash between two steps, the
//! catalog still names the log, and any node can [complete](complete_all) the change. Each step is safe to repeat.

use std::time::Duration;

use lovebird::operations::OperatorError;
use lovebird::serve::Failure;
use lovebird::serve::axum::http::StatusCode;
use lovebird::shards::{Arrangement, GroupLimits};
use lovebird::{Node, ProposeError, Read};
use tokio::time::{Instant, sleep};

use crate::catalog::{Catalog, Command, Kind, LogId};

/// The time limit for creating or deleting a log's shards, and for new shards to get their leaders.
pub const CHANGE_TIME: Duration = Duration::from_secs(20);

/// After a deletion, the catalog waits this long for the room that the shards leave, and tries at this interval.
const ROOM_TIME: Duration = Duration::from_secs(10);
const ROOM_INTERVAL: Duration = Duration::from_millis(200);

/// Refuses a log whose shards would need more open files than a node has left. This must come before the log enters the catalog.
pub async fn check_fit(
    node: &Node<Catalog>,
    kind: Kind,
    count: u32,
    replicas: Option<u32>,
) -> Result<(), Failure> {
    let operator = node.operator().with_timeout(CHANGE_TIME);
    operator.check_open_files(kind.noun(), count, replicas).await.map_err(failure_of)
}

pub async fn create(
    node: &Node<Catalog>,
    id: &LogId,
    count: u32,
    replicas: Option<u32>,
) -> Result<(), Failure> {
    create_as(node, id.kind, id, count, replicas).await
}

/// Like [`create`], but the shards run the service of `kind`.
pub async fn create_as(
    node: &Node<Catalog>,
    kind: Kind,
    id: &LogId,
    count: u32,
    replicas: Option<u32>,
) -> Result<(), Failure> {
    let machine = kind.noun().to_owned();
    let creation =
        Arrangement::Create { name: id.groups(), machine, count, replicas, limits: GroupLimits::default() };
    node.operator().with_timeout(CHANGE_TIME).arrange(creation).await.map(drop).map_err(failure_of)
}

/// Deletes a log's shards, and removes it from the catalog. Lovebird refuses the deletion while a pipeline uses the log.
pub async fn delete(node: &Node<Catalog>, id: &LogId) -> Result<(), Failure> {
    node.operator().with_timeout(CHANGE_TIME).delete_groups(&id.groups()).await.map_err(failure_of)?;
    let deadline = Instant::now() + ROOM_TIME;
    while let Err(error) = forget(node, id).await {
        if Instant::now() >= deadline {
            // The catalog's own status would promise that nothing has changed.
            let text = format!(
                "its records are deleted, but it stays listed until the catalog takes a command: {error}"
            );
            return Err(Failure::new(StatusCode::GATEWAY_TIMEOUT, text));
        }
        sleep(ROOM_INTERVAL).await;
    }
    Ok(())
}

pub fn are_deleted(node: &Node<Catalog>, id: &LogId) -> bool {
    node.groups_report().directory.is_some_and(|directory| directory.is_deleted(&id.groups()))
}

async fn forget(node: &Node<Catalog>, id: &LogId) -> Result<(), ProposeError> {
    // The catalog never refuses this.
    let _ = node.client().propose(Command::Forget(id.clone())).await?;
    Ok(())
}

/// Creates the shards that are missing, and forgets the logs whose shards are deleted, perhaps by an operator.
pub async fn complete_all(node: &Node<Catalog>, replicas: Option<u32>) -> Result<(), Failure> {
    let Some(directory) = node.groups_report().directory else { return Ok(()) };
    let logs = node.read(Read::Stale, |catalog, _| {
        Vec::from_iter(catalog.logs.values().map(|log| (log.id.clone(), log.shards)))
    });
    let mut outcome = Ok(());
    for (id, count) in logs.await?.answer {
        if directory.is_deleted(&id.groups()) {
            outcome = outcome.and(forget(node, &id).await.map_err(Failure::from));
        } else if !directory.names.contains_key(&id.groups()) {
            outcome = outcome.and(create(node, &id, count, replicas).await);
        }
    }
    outcome
}

pub fn failure_of(error: OperatorError) -> Failure {
    // After a timeout, the change may still happen. So the status is 504 and not 503, which promises that nothing has changed.
    Failure::new(if error.is_retryable() { StatusCode::GATEWAY_TIMEOUT } else { StatusCode::CONFLICT }, error)
}
