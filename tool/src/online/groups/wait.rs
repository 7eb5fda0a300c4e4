//! Changes the directory, and waits until the groups have followed.

use lovebird::operations::OperatorError;
use lovebird::shards::Arrangement;
use lovebird_core::ports::runtime::{self, Instant};

use super::map::{GroupMap, INTERVAL};
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::{Answer, Output};

/// Makes the change, and waits until `pending` returns `None`. Until then, `pending` describes the remaining work. The timeout starts again
/// whenever the directory changes, or the description is a new one.
pub(super) async fn arrange_and_wait(
    cluster: &Cluster,
    task: &str,
    arrangements: impl IntoIterator<Item = Arrangement>,
    output: &mut Output,
    pending: impl Fn(&GroupMap) -> Option<Answer>,
) -> Result<GroupMap, Failure> {
    let failure = |error| cluster.failure(task, error, "groups");
    let mut index = 0;
    for arrangement in arrangements {
        index = cluster.operator.arrange(arrangement).await.map_err(failure)?;
    }
    wait_after(cluster, task, index, output, pending).await
}

/// The wait of [`arrange_and_wait`], for a change that has given the directory this index.
pub(super) async fn wait_after(
    cluster: &Cluster,
    task: &str,
    mut index: u64,
    output: &mut Output,
    pending: impl Fn(&GroupMap) -> Option<Answer>,
) -> Result<GroupMap, Failure> {
    let failure = |error| cluster.failure(task, error, "groups");
    let (mut addresses, mut deadline) = (cluster.nodes.clone(), Instant::now() + cluster.timeout);
    let mut seen = Vec::new();
    loop {
        let reason = match GroupMap::around(cluster, &addresses).await {
            Ok(Some(map)) if map.directory.index >= index => {
                let Some(progress) = pending(&map) else { return Ok(map) };
                output.progress(&progress);
                if map.directory.index > index {
                    (index, seen) = (map.directory.index, Vec::new());
                }
                if !seen.contains(&progress.text) {
                    seen.push(progress.text.clone());
                    deadline = Instant::now() + cluster.timeout;
                }
                // The given nodes may fail during a long wait.
                addresses = map.nodes.into_values().map(|node| node.address).collect();
                progress.text
            }
            Ok(_) => "the nodes that answer do not show the change yet".to_owned(),
            Err(OperatorError::Unavailable(reason)) => reason,
            Err(refusal) => return Err(failure(refusal)),
        };
        if addresses.is_empty() {
            addresses.clone_from(&cluster.nodes);
        }
        if Instant::now() >= deadline {
            let reason = format!("the cluster has accepted the change and keeps working on it ({reason})");
            return Err(failure(OperatorError::Unavailable(reason)));
        }
        runtime::sleep(INTERVAL).await;
    }
}
