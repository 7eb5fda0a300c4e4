//! Writes that are spread over groups. In one table, all clusters have the same callers. In the other, each group has as many as a
//! lone group, so that its batches can be as large.

use std::path::Path;

use lovebird_benchmark::grouped;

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
        Outcome::Ok((RunningSystem::new(cluster, dir), groups as usize))
    };
    let clusters =
        futures_util::future::try_join_all([1, scale.few_groups, scale.more_groups].map(start)).await?;
    // So many callers wait long, and get their replies in waves. A turn must hold many of those.
    let scale = &Scale { slice: scale.slice * 3, ..scale.clone() };
    let mut part = Part::default();
    for (whose, in_all, for_each) in [("in all", scale.peak_callers, 0), ("for each", 0, scale.group_callers)]
    {
        let loads: Vec<_> = clusters
            .iter()
            .map(|(cluster, groups)| (cluster as &dyn Subject, in_all + groups * for_each))
            .collect();
        let rows = interleaved(&loads, Clients::Shared, Mix::writes(VALUE_BYTES), scale).await?;
        let callers = grouped((in_all + for_each) as f64);
        let title = format!("writes over groups, {callers} callers {whose}, {} rounds", scale.rounds);
        part.tables.push(table(title, &rows));
    }
    Ok(part)
}
