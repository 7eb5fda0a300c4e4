//! Writes that are spread over groups. Each group has the same number of callers, so that its batches can be as large as those of a
//! lone group.

use std::path::Path;

use super::VALUE_BYTES;
use crate::load::Mix;
use crate::parts::Part;
use crate::parts::writes::{interleaved, table};
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::GroupCluster;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let start = async |groups: u32| {
        let cluster = GroupCluster::start(&dir.join(groups.to_string()), groups).await?;
        Outcome::Ok((RunningSystem::new(cluster, dir), groups as usize * scale.group_callers))
    };
    let clusters =
        futures_util::future::try_join_all([1, scale.few_groups, scale.more_groups].map(start)).await?;
    let loads: Vec<_> =
        clusters.iter().map(|(cluster, callers)| (cluster as &dyn Subject, *callers)).collect();
    // So many callers wait long, and get their replies in waves. A turn must hold many of those.
    let scale = &Scale { slice: scale.slice * 3, ..scale.clone() };
    let rows = interleaved(&loads, Clients::Shared, Mix::writes(VALUE_BYTES), scale).await?;
    let title =
        format!("writes over groups, {} callers for each, {} rounds", scale.group_callers, scale.rounds);
    Ok(Part { tables: vec![table(title, &rows)], goals: Vec::new() })
}
