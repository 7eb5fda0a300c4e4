//! Describes a rescue that joins several directories.

use lovebird::shards::GroupId;
use lovebird_storage::rescue::{Join, JoinedGroup};
use serde_json::json;

use super::rescue_groups::without_deleted;
use crate::output::Answer;
use crate::render;

fn select(join: &Join, is_wanted: impl Fn(&JoinedGroup) -> bool) -> Vec<GroupId> {
    join.groups().iter().filter(|(_, group)| is_wanted(group)).map(|(id, _)| *id).collect()
}

/// Says what `--cut-at-damage` would give up. `None` if the join needs no cut.
pub(super) fn holes(join: &Join) -> Option<String> {
    let describe = |(id, group): (&GroupId, &JoinedGroup)| match group.last_index {
        Some(last) => format!("the records after log index {last} in group {id}"),
        None => format!("all of group {id}"),
    };
    let holes: Vec<String> = join.groups().iter().filter(|(_, group)| group.has_hole).map(describe).collect();
    (!holes.is_empty()).then(|| {
        format!("an entry or a snapshot has no good copy here. Name more directories, or restore a backup. Or add --cut-at-damage, which gives up {}", holes.join(", "))
    })
}

/// The groups of which nothing is kept. No directory shows those above the highest id.
fn lost(join: &Join) -> Vec<GroupId> {
    let ids = 0..=join.groups().keys().next_back().copied().unwrap_or(0);
    let lost = ids.filter(|id| join.groups().get(id).is_none_or(|group| group.last_index.is_none()));
    without_deleted(lost.collect(), join.directory())
}

pub(super) fn verdict(join: &Join) -> String {
    let mut text = format!(
        "continue from {}, the directory of {}, with the good parts of all directories. Group 0 then ends at log index {}",
        join.directory().display(),
        join.identity().id,
        join.groups()[&0].last_index.unwrap_or(0)
    );
    text += &match (select(join, |group| group.lost_from.is_some()), join.groups()[&0].lost_from) {
        (groups, _) if groups.is_empty() => ". The groups here lose no acknowledged record".to_owned(),
        (groups, Some(from)) if groups == [0] => {
            format!(". Its acknowledged records from log index {from} on may be lost")
        }
        (groups, _) => format!(
            ". In these groups, no majority proves where the log ends, so the last acknowledged records may be lost: {}",
            render::ranges(&groups)
        ),
    };
    let lost = lost(join);
    if !lost.is_empty() {
        text += &format!(". No survivor holds these groups: {}", render::ranges(&lost));
    }
    if let Some(highest @ 1..) = join.groups().keys().next_back() {
        text += &format!(". If the cluster had groups with ids above {highest}, they are lost");
    }
    holes(join).map_or(text.clone(), |holes| format!("{text}. But {holes}"))
}

/// Makes the JSON of an assessment describe the join.
pub(super) fn add_to(answer: &mut Answer, join: &Join) {
    let of_group = |(id, group): (&GroupId, &JoinedGroup)| json!({ "group": id, "last_index": group.last_index, "lost_from": group.lost_from, "has_hole": group.has_hole });
    answer.json["joined"] = join.groups().iter().map(of_group).collect();
    answer.json["lost_from"] = json!(join.groups()[&0].lost_from);
    if let Some(groups) = answer.json.get_mut("groups") {
        let lost = lost(join);
        (groups["on_no_survivor"], groups["lost_in_rescue"]) = (json!(lost), json!(lost));
    }
}
