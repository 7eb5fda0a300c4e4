//! `versions` for many groups at once. Each group has its own versions and its own hold.

use std::collections::BTreeMap;

use futures_util::{StreamExt, stream};
use lovebird::operations::{Change, OperatorError};
use lovebird::shards::GroupId;
use lovebird::status::Status;
use serde_json::json;

use super::map::{GroupMap, GroupState};
use super::target::Target;
use crate::failure::Failure;
use crate::online::Cluster;
use crate::online::snapshot::reason;
use crate::output::{Answer, Output};
use crate::render;

/// Number of groups that the tool asks at the same time.
const GROUPS_AT_ONCE: usize = 16;

const TASK: &str = "cover all groups";

/// The change of each group's hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holds {
    Keep,
    Set(u32),
    /// Holds each group at the version that is in force there.
    SetInForce,
    Release,
}

/// Changes the holds in all groups of a name, or in all groups of the cluster. Then shows their versions.
pub(crate) async fn run(
    cluster: &Cluster,
    name: Option<&str>,
    holds: Holds,
    output: &mut Output,
) -> Result<Answer, Failure> {
    let map = GroupMap::require(cluster, TASK).await?;
    let mut groups = match name {
        Some(name) => map.select(name).map_err(|error| cluster.failure(TASK, error, "groups"))?,
        None => [0].into_iter().chain(map.further_groups()).collect(),
    };
    groups.retain(|group| map.row(*group).state != GroupState::Lost);
    let (map, total) = (&map, groups.len());
    let mut changes = stream::iter(groups)
        .map(|group| async move { (group, change(cluster, map, group, holds).await) })
        .buffer_unordered(GROUPS_AT_ONCE);
    let (mut leaders, mut errors) = (BTreeMap::new(), BTreeMap::new());
    while let Some((group, outcome)) = changes.next().await {
        match outcome {
            Ok(leader) => drop(leaders.insert(group, leader)),
            Err(error) => drop(errors.insert(group, error)),
        }
        let done = leaders.len();
        let json = json!({ "groups_done": done, "groups": total });
        output.progress(&Answer { text: format!("{done} of {total} groups"), json });
    }
    let failed: Vec<String> = errors.keys().map(|group| map.directory.label(*group)).collect();
    let Some((_, error)) = errors.pop_first() else { return Ok(answer(map, &leaders)) };
    let kind = if error.is_retryable() { OperatorError::Unavailable } else { OperatorError::Refused };
    let (done, listed) = (leaders.len(), render::first_few(&failed));
    let text =
        format!("{done} of {total} groups are done, but not {listed}. {}: {}", failed[0], reason(error));
    Err(cluster.failure(TASK, kind(text), "groups"))
}

/// Changes the hold of one group. Returns the status of its leader after that.
async fn change(
    cluster: &Cluster,
    map: &GroupMap,
    group: GroupId,
    holds: Holds,
) -> Result<Status, OperatorError> {
    let operator = cluster.operator_for(&Target::of(map, group, &[])?);
    let leader = operator.leader(&cluster.transport).await?;
    let change = match holds {
        Holds::Keep => return Ok(leader),
        Holds::Set(version) => Change::Hold { version },
        Holds::SetInForce => Change::Hold { version: leader.versions.service },
        Holds::Release => Change::Release,
    };
    operator.change(change, None, drop).await?;
    operator.leader(&cluster.transport).await
}

fn answer(map: &GroupMap, leaders: &BTreeMap<GroupId, Status>) -> Answer {
    let mut names = BTreeMap::<(GroupId, String), Vec<&Status>>::new();
    for (group, leader) in leaders {
        let name = map.directory.name_of(*group).map(|(text, name)| (name.first, text.clone()));
        names.entry(name.unwrap_or_else(|| (*group, map.directory.label(*group)))).or_default().push(leader);
    }
    let (mut rows, mut objects) = (Vec::new(), Vec::new());
    for ((_, name), leaders) in names {
        let service = render::distinct(leaders.iter().map(|leader| leader.versions.service));
        let library = render::distinct(leaders.iter().map(|leader| leader.versions.library));
        let holds = render::distinct(leaders.iter().filter_map(|leader| leader.hold));
        let (count, held) = (leaders.len(), leaders.iter().filter(|leader| leader.hold.is_some()).count());
        let in_force = json!({ "service": service, "library": library });
        objects.push(
            json!({ "name": name, "count": count, "in_force": in_force, "held": held, "holds": holds }),
        );
        let [service, library, holds] = [service, library, holds].map(render::commas);
        rows.push(vec![name, count.to_string(), service, library, held.to_string(), holds]);
    }
    let table = render::table(&["name", "groups", "service", "library", "held", "hold"], &rows);
    let held = leaders.values().filter(|leader| leader.hold.is_some()).count();
    let text = format!("{table}\n\nGroups with a hold: {held} of these {}.", leaders.len());
    Answer { text, json: json!({ "names": objects }) }
}
