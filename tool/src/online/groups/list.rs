//! `groups`: shows the names, the spread over the nodes, and the groups.

use std::collections::BTreeMap;

use lovebird::NodeId;
use lovebird::operations::OperatorError;
use lovebird::shards::GroupLimits;
use lovebird::shards::directory::{DIRECTORY_GROUP, Name};
use lovebird_core::format::directory::is_on_disk;
use serde::Serialize;
use serde_json::{Value, json};

use super::map::{GroupMap, GroupRow, GroupState};
use crate::failure::Failure;
use crate::online::Cluster;
use crate::output::Answer;
use crate::render::{self, or_dash};

/// Maximum number of groups in the table, unless the user asks for a list.
const ROWS_MAX: usize = 20;

const TASK: &str = "list the groups";

/// Lists the groups of `selection`, or all of them. Otherwise lists only the groups that need attention.
pub(crate) async fn run(cluster: &Cluster, selection: Option<&str>, all: bool) -> Result<Answer, Failure> {
    let map = GroupMap::require(cluster, TASK).await?;
    let listed = match selection {
        Some("0") => {
            let reason = "group 0 is on all nodes, and `lovebird status` shows it".to_owned();
            return Err(cluster.failure(TASK, OperatorError::Refused(reason), "status"));
        }
        Some(text) => Some(map.select(text).map_err(|error| cluster.failure(TASK, error, "groups"))?),
        None => all.then(|| map.further_groups().collect()),
    };
    Ok(answer(&map, listed.map(|groups| groups.into_iter().map(|group| map.row(group)).collect())))
}

/// The condition of all groups, in a few words.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Overview {
    /// Number of groups of all names.
    count: usize,
    states: BTreeMap<GroupState, usize>,
    /// The groups that are lost, have no leader, or have a stopped replica. The worst come first.
    pub(crate) troubled: Vec<String>,
    rebalancing: bool,
    pub(crate) summary: String,
}

impl Overview {
    pub(crate) fn of(map: &GroupMap) -> Overview {
        let mut rows = map.rows();
        let mut states = BTreeMap::new();
        rows.iter().for_each(|row| *states.entry(row.state).or_default() += 1);
        let count = rows.len();
        rows.insert(0, map.row(DIRECTORY_GROUP));
        rows.retain(|row| row.state.is_trouble());
        rows.sort_by_key(|row| row.state);
        let troubled: Vec<String> = rows.into_iter().map(|row| row.group).collect();
        let parts: Vec<String> = states.iter().map(|(state, n)| format!("{n} {}", state.text())).collect();
        let mut summary = match count {
            0 => "No name has groups yet.".to_owned(),
            _ => format!("{}: {}.", render::count(count as u64, "group"), parts.join(", ")),
        };
        let rebalancing = map.directory.rebalance.is_some();
        if rebalancing {
            summary += " A rebalance is in progress.";
        }
        if !troubled.is_empty() {
            summary += &format!(" In trouble: {}.", render::first_few(&troubled));
        }
        Overview { count, states, troubled, rebalancing, summary }
    }
}

/// The groups of one node.
#[derive(Serialize)]
pub(super) struct NodeShare {
    node: NodeId,
    address: String,
    answers: bool,
    leaving: bool,
    replicas: usize,
    leaders: usize,
}

pub(super) fn spread(map: &GroupMap) -> Vec<NodeShare> {
    let rows = map.rows();
    let holds =
        |row: &GroupRow, node| [&row.voters, &row.learners, &row.leaving].iter().any(|of| of.contains(node));
    let shares = map.directory.nodes.iter().map(|(id, node)| NodeShare {
        node: *id,
        address: node.address.clone(),
        answers: map.nodes.contains_key(id),
        leaving: node.is_leaving(),
        replicas: rows.iter().filter(|row| holds(row, id)).count(),
        leaders: rows.iter().filter(|row| row.leader == Some(*id)).count(),
    });
    shares.collect()
}

pub(super) fn spread_table(spread: &[NodeShare]) -> String {
    let row = |share: &NodeShare| {
        let notes = [(!share.answers).then_some("does not answer"), share.leaving.then_some("is leaving")];
        let note = notes.into_iter().flatten().collect::<Vec<_>>().join(", ");
        let (replicas, leaders) = (share.replicas.to_string(), share.leaders.to_string());
        vec![share.node.to_string(), share.address.clone(), replicas, leaders, note]
    };
    render::table(
        &["node", "address", "replicas", "leaders", ""],
        &spread.iter().map(row).collect::<Vec<_>>(),
    )
}

fn answer(map: &GroupMap, listed: Option<Vec<GroupRow>>) -> Answer {
    let (overview, spread) = (Overview::of(map), spread(map));
    let shown = if listed.is_some() { usize::MAX } else { ROWS_MAX };
    let rows = listed.unwrap_or_else(|| {
        let all = map.further_groups().map(|group| map.row(group));
        let mut rows: Vec<GroupRow> = all.filter(|row| row.state <= GroupState::Moving).collect();
        rows.sort_by_key(|row| row.state);
        rows
    });
    let names = || map.directory.live_names();
    let name_rows: Vec<_> = names().map(|(text, name)| name_row(map, text, name)).collect();
    let heading = ["name", "machine", "groups", "replicas", "service", "library", "limits"];
    let mut parts = vec![render::table(&heading, &name_rows), spread_table(&spread)];
    if !rows.is_empty() {
        let heading = ["group", "id", "leader", "replicas", "applied", "state"];
        let mut table = render::table(&heading, &rows.iter().take(shown).map(group_row).collect::<Vec<_>>());
        if rows.len() > shown {
            table += &format!("\n{} more need attention: --all lists them.", rows.len() - shown);
        }
        parts.push(table);
    }
    if !overview.troubled.is_empty() && spread.iter().any(|share| !share.answers) {
        let advice = "Start the nodes that do not answer. If a group's majority is lost for good, see `lovebird groups revive --help`.";
        parts.push(advice.to_owned());
    }
    let stranded = lost_majorities(map);
    if !stranded.is_empty() {
        parts.push(format!(
            "Most voters of {} were on disks that have been replaced or removed. `lovebird groups revive GROUP…` continues \
             without the records that only those disks had.",
            render::first_few(&stranded)
        ));
    }
    parts.push(overview.summary.clone());
    let mut json = json!(overview);
    json["names"] = names().map(|(text, name)| name_json(map, text, name)).collect();
    (json["nodes"], json["groups"]) = (json!(spread), json!(rows));
    // Texts from the network must not control the terminal.
    Answer { text: parts.join("\n\n").replace(|c: char| c.is_control() && c != '\n', "?"), json }
}

/// The labels of the groups that stay without a leader even if all nodes run.
fn lost_majorities(map: &GroupMap) -> Vec<String> {
    let directory = &map.directory;
    let stranded = directory.placements.iter().filter(|(group, placement)| {
        let gone = placement
            .voters
            .iter()
            .filter(|id| !directory.nodes.values().any(|node| is_on_disk(**id, node.disk)));
        2 * gone.count() > placement.voters.len() && map.leader(**group).is_none()
    });
    stranded.map(|(group, _)| directory.label(*group)).collect()
}

/// The versions of the service and of the library that are in force in the groups of a name.
fn versions(map: &GroupMap, name: &Name) -> [Vec<u32>; 2] {
    let all = || map.directory.placements.range(name.groups()).map(|(_, placement)| placement.versions);
    [
        render::distinct(all().map(|versions| versions.service)),
        render::distinct(all().map(|versions| versions.library)),
    ]
}

fn name_row(map: &GroupMap, text: &str, name: &Name) -> Vec<String> {
    let replicas = name.replicas.map_or("all".to_owned(), |replicas| replicas.to_string());
    let [service, library] = versions(map, name).map(render::commas);
    let (machine, count) = (name.machine.clone(), name.count.to_string());
    vec![text.to_owned(), machine, count, replicas, service, library, limits_text(name.limits)]
}

pub(super) fn name_json(map: &GroupMap, text: &str, name: &Name) -> Value {
    let [service, library] = versions(map, name);
    json!({
        "name": text,
        "machine": name.machine,
        "model": name.model.to_string(),
        "first_id": name.first,
        "count": name.count,
        "replicas": name.replicas,
        "versions": { "service": service, "library": library },
        "limits": name.limits,
    })
}

pub(super) fn limits_text(limits: GroupLimits) -> String {
    let parts = [
        limits.commands_per_second.map(|limit| format!("{}/s", render::count(limit, "command"))),
        limits.bytes_per_second.map(|limit| format!("{}/s", render::bytes(limit))),
        limits.state_bytes.map(|limit| format!("{} of state", render::bytes(limit))),
        limits.sessions.map(|limit| format!("{} a group", render::count(limit, "session"))),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

fn group_row(row: &GroupRow) -> Vec<String> {
    let mut replicas = render::commas(&row.voters);
    for (nodes, role) in [(&row.learners, "learning"), (&row.leaving, "leaving")] {
        if !nodes.is_empty() {
            replicas += &format!(" ({role}: {})", render::commas(nodes));
        }
    }
    let reasons: String =
        row.stopped.iter().map(|(node, reason)| format!("; on node {node}: {reason}")).collect();
    let state = format!("{}{reasons}", row.state.text());
    vec![row.group.clone(), row.id.to_string(), or_dash(row.leader), replicas, or_dash(row.applied), state]
}

#[cfg(test)]
mod tests {
    use lovebird::status::ReplicaActivity;

    use super::super::map::tests::{quiet_map, replica};
    use super::*;

    #[test]
    fn of_a_thousand_groups_only_those_that_need_attention_are_listed() {
        let mut map = quiet_map(1000);
        let moving = map.directory.placements.get_mut(&3).unwrap();
        (moving.is_settled, moving.leaving) = (false, moving.voters.pop_last().into_iter().collect());
        replica(&mut map, 2, 4).activity = ReplicaActivity::Stopped("it has panicked".to_owned());
        (1..=3).for_each(|node| replica(&mut map, node, 5).leader = None);
        map.directory.placements.get_mut(&6).unwrap().voters.clear();
        replica(&mut map, 3, 7).activity = ReplicaActivity::Awake;
        let expected = "\
name    machine  groups  replicas  service  library  limits
orders  orders   1000    all       1        0        500 commands/s

node  address  replicas  leaders
1     n:1      999       333
2     n:2      999       332
3     n:3      999       333

group     id  leader  replicas          applied  state
orders/4  6   -       -                 -        lost
orders/3  5   -       1,2,3             5        without a leader
orders/2  4   3       1,2,3             5        with a stopped replica; on node 2: it has panicked
orders/1  3   2       1,2 (leaving: 3)  5        moving

1000 groups: 1 lost, 1 without a leader, 1 with a stopped replica, 1 moving, 1 awake, 995 asleep. \
In trouble: orders/4, orders/3, orders/2.";
        let answer = answer(&map, None);
        assert_eq!(answer.text, expected);
        assert_eq!(answer.json["states"]["no_leader"], 1);
        assert_eq!(answer.json["groups"][2]["stopped"]["2"], "it has panicked");
    }

    #[test]
    fn the_text_stays_short_if_all_groups_are_in_trouble() {
        let mut map = quiet_map(1000);
        map.nodes.clear();
        let answer = answer(&map, None);
        assert!(answer.text.lines().count() < 40 && answer.text.contains("981 more need attention"));
        assert!(answer.text.ends_with("orders/3 and 996 more."), "{}", answer.text);
        assert_eq!(answer.json["groups"].as_array().unwrap().len(), 1001);
    }
}
