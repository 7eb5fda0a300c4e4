//! `versions`: shows the versions in force and those of each member, and sets or releases the hold.

use futures_util::future::join_all;
use lovebird::NodeId;
use lovebird::operations::Change;
use lovebird::status::{Member, Status, Versions};
use serde_json::{Value, json};

use super::Cluster;
use super::groups::GroupMap;
use crate::failure::Failure;
use crate::output::Answer;
use crate::render;

/// The build that a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Build {
    Supports(Versions),
    NoAnswer,
}

/// Makes the change, if there is one. Then shows the versions.
pub(super) async fn run(cluster: &Cluster, change: Option<Change>) -> Result<Answer, Failure> {
    let find_leader =
        async || cluster.leader().await.map_err(|error| cluster.failure("find the leader", error, "status"));
    let mut leader = find_leader().await?;
    let builds = join_all(leader.members.iter().map(|member| build_of(cluster, &leader, member))).await;
    if let Some(change) = change {
        let failure = |error| cluster.failure(change.to_string(), error, "versions");
        cluster.operator.change(change.clone(), None, drop).await.map_err(failure)?;
        leader = find_leader().await?;
    }
    let label = match &cluster.target {
        Some(target) => Some(target.label.as_str()),
        None => {
            // The answer is about group 0 in any case. So the note is right even if the nodes do not show their groups now.
            let is_only_group = matches!(GroupMap::of(cluster, &cluster.nodes).await, Ok(None));
            (!is_only_group).then_some("0")
        }
    };
    // With further groups, the tool refuses a plain `--release`.
    let release =
        if label.is_some() { "lovebird versions --all --release" } else { "lovebird versions --release" };
    let mut answer = answer(&leader, &builds, release);
    if let Some(label) = label {
        answer.text += &format!(
            "\nThis covers only group {label}. Each group has its own versions and its own hold: `lovebird versions --all` shows them."
        );
        answer.json["group"] = label.into();
    }
    Ok(answer)
}

async fn build_of(cluster: &Cluster, leader: &Status, member: &Member) -> (NodeId, Build) {
    let status = match member.id == leader.id {
        true => Some(leader.clone()),
        false => cluster.node(&member.address).statuses().await.pop().and_then(|(_, status)| status.ok()),
    };
    let status = status.filter(|status| status.id == member.id);
    (member.id, status.and_then(|status| status.supported).map_or(Build::NoAnswer, Build::Supports))
}

fn answer(leader: &Status, builds: &[(NodeId, Build)], release: &str) -> Answer {
    let cells = |name: String, versions: Versions| {
        vec![name, versions.service.to_string(), versions.library.to_string()]
    };
    let mut rows = vec![cells("in force".to_owned(), leader.versions)];
    rows.extend(builds.iter().map(|(node, build)| match build {
        Build::Supports(versions) => cells(format!("node {node} supports"), *versions),
        Build::NoAnswer => vec![format!("node {node} does not answer"), "-".to_owned(), "-".to_owned()],
    }));
    let outlook = outlook(leader.versions, leader.hold, builds, release);
    let members: Vec<Value> = builds
        .iter()
        .map(|(node, build)| {
            let supported =
                if let Build::Supports(versions) = build { Some(json_of(*versions)) } else { None };
            json!({ "node": node, "answers": *build != Build::NoAnswer, "supported": supported })
        })
        .collect();
    Answer {
        text: format!("{}\n\n{outlook}", render::table(&["versions", "service", "library"], &rows)),
        json: json!({ "in_force": json_of(leader.versions), "hold": leader.hold, "members": members }),
    }
}

fn json_of(versions: Versions) -> Value {
    json!({ "service": versions.service, "library": versions.library })
}

/// Says what will happen to the versions next. `release` is the command that ends a hold.
fn outlook(in_force: Versions, hold: Option<u32>, builds: &[(NodeId, Build)], release: &str) -> String {
    if let Some(hold) = hold {
        let below = if hold > in_force.service { " or below" } else { "" };
        return format!(
            "The service is held at version {hold}{below}, and the library at version {}. `{release}` ends the hold.",
            in_force.library
        );
    }
    let is_newer =
        |build: &Build| matches!(build, Build::Supports(versions) if !in_force.supports(*versions));
    let others: Vec<NodeId> =
        builds.iter().filter(|(_, build)| !is_newer(build)).map(|(node, _)| *node).collect();
    let silent: Vec<NodeId> =
        builds.iter().filter(|(_, build)| *build == Build::NoAnswer).map(|(node, _)| *node).collect();
    let supported = builds
        .iter()
        .filter_map(|(_, build)| if let Build::Supports(versions) = build { Some(*versions) } else { None });
    if others.is_empty() && supported.reduce(Versions::common) == Some(in_force) {
        "The members run different newer builds, which have no newer version in common. There is no hold."
            .to_owned()
    } else if others.is_empty() {
        "All members support newer versions. The cluster switches to them in a moment.".to_owned()
    } else if others.len() == builds.len() {
        "No member reports a newer version. There is no hold.".to_owned()
    } else if others == silent {
        format!(
            "There is no hold. The switch needs an answer from {}: start or remove it.",
            render::nodes(others)
        )
    } else {
        format!(
            "There is no hold. The cluster switches at the latest when a newer build runs on {}.",
            render::nodes(others)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outlook_names_what_the_switch_waits_for() {
        let [old, new] = [1, 2].map(|service| Versions { library: 2, service });
        let outlook =
            |hold, builds: [Build; 3]| outlook(old, hold, &(1..).zip(builds).collect::<Vec<_>>(), "");
        let (old, new) = (Build::Supports(old), Build::Supports(new));
        assert!(outlook(None, [old, old, Build::NoAnswer]).starts_with("No member reports"));
        assert!(outlook(None, [new, new, Build::NoAnswer]).ends_with("start or remove it."));
        assert!(outlook(None, [new, new, new]).starts_with("All members"));
        assert!(outlook(Some(1), [new, new, new]).starts_with("The service is held at version 1"));
        let waiting = outlook(None, [new, old, Build::NoAnswer]);
        assert!(waiting.ends_with(&format!("{}.", render::nodes([2, 3]))), "{waiting}");
    }
}
