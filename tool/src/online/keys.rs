//! `keys`: shows the budgets for idempotency keys and replies, and raises them.

use futures_util::{StreamExt, stream};
use lovebird::Operator;
use lovebird::operations::{KeyBudgets, KeyUsage, OperatorError};
use lovebird::shards::GroupId;
use serde_json::{Value, json};

use super::Cluster;
use super::groups::{GroupMap, Target, check_only_group};
use super::snapshot::reason;
use crate::args::Keys;
use crate::failure::Failure;
use crate::output::{Answer, Output};
use crate::render;

/// Number of groups that the tool asks at the same time.
const GROUPS_AT_ONCE: usize = 16;

/// The label of a group, and the way to reach it.
type Selected = (String, Result<Operator, OperatorError>);

pub(super) async fn run(cluster: &Cluster, arguments: &Keys, output: &mut Output) -> Result<Answer, Failure> {
    let wish = arguments.wish();
    let task = if wish.is_some() { "raise the budgets for keys" } else { "read the budgets for keys" };
    if wish.is_some() && arguments.group.is_none() && !arguments.all {
        check_only_group(cluster, task, "use --all for all groups, or name some with --group").await?;
    }
    let groups = select(cluster, arguments.group.as_deref(), task).await?;
    let total = groups.len();
    let mut outcomes = stream::iter(groups)
        .map(|(label, operator)| async move { (label, visit(operator, wish).await) })
        .buffered(GROUPS_AT_ONCE);
    let mut usages = Vec::new();
    let mut failed = Vec::new();
    let mut first_error = None;
    while let Some((label, outcome)) = outcomes.next().await {
        match outcome {
            Ok(usage) => usages.push((label, usage)),
            Err(error) => {
                failed.push(label);
                first_error.get_or_insert(error);
            }
        }
        if total > GROUPS_AT_ONCE {
            let json = json!({ "groups_done": usages.len(), "groups": total });
            output.progress(&Answer { text: format!("{} of {total} groups", usages.len()), json });
        }
    }
    let Some(mut error) = first_error else { return Ok(answer(&usages, wish.is_some())) };
    if total > 1 {
        let kind = if error.is_retryable() { OperatorError::Unavailable } else { OperatorError::Refused };
        let done = usages.len();
        let listed = render::first_few(&failed);
        error = kind(format!(
            "{done} of {total} groups are done, but not {listed}. {}: {}",
            failed[0],
            reason(error)
        ));
    }
    Err(cluster.failure(task, error, "status"))
}

/// Without a selection, finds all groups but Lovebird's own, which have no keys.
async fn select(cluster: &Cluster, selection: Option<&str>, task: &str) -> Result<Vec<Selected>, Failure> {
    let map = match selection {
        Some("0") => None,
        Some(_) => Some(GroupMap::require(cluster, task).await?),
        None => GroupMap::find(cluster, task).await?,
    };
    let Some(map) = map else { return Ok(vec![("0".to_owned(), Ok(cluster.operator.clone()))]) };
    let groups: Vec<GroupId> = match selection {
        Some(text) => map.select(text).map_err(|error| cluster.failure(task, error, "groups"))?,
        None => {
            let names = map.directory.live_names().filter(|(text, _)| !text.starts_with("lovebird."));
            [0].into_iter().chain(names.flat_map(|(_, name)| name.groups())).collect()
        }
    };
    let reach = |group| Target::of(&map, group, &[]).map(|target| cluster.operator_for(&target));
    Ok(groups.into_iter().map(|group| (map.directory.label(group), reach(group))).collect())
}

async fn visit(
    operator: Result<Operator, OperatorError>,
    wish: Option<KeyBudgets>,
) -> Result<KeyUsage, OperatorError> {
    let operator = operator?;
    if let Some(wish) = wish {
        operator.raise_key_budgets(wish).await?;
    }
    operator.key_usage().await
}

fn answer(usages: &[(String, KeyUsage)], has_raised: bool) -> Answer {
    let mut rows = Vec::new();
    let mut objects: Vec<Value> = Vec::new();
    for (label, usage) in usages {
        let budgets = usage.budgets;
        let usual = KeyBudgets::default();
        let mut keys = usage.keys.to_string();
        if budgets.keys > usual.keys {
            keys += &format!(" ({} assured)", budgets.keys);
        }
        let mut replies = format!("{} MiB", usage.reply_bytes.div_ceil(1 << 20));
        if budgets.reply_bytes > usual.reply_bytes {
            replies += &format!(" ({} assured)", budgets.reply_bytes >> 20);
        }
        let mut row = vec![label.clone(), keys, replies];
        let mut object = json!({
            "group": label,
            "keys": { "used": usage.keys, "budget": budgets.keys },
            "reply_bytes": { "used": usage.reply_bytes, "budget": budgets.reply_bytes },
        });
        for (name, used, budget) in [
            ("name_bytes", usage.name_bytes, budgets.name_bytes),
            ("session_reply_bytes", usage.session_reply_bytes, budgets.session_reply_bytes),
        ] {
            row.push(format!("{} of {} MiB", used.div_ceil(1 << 20), budget >> 20));
            object[name] = json!({ "used": used, "budget": budget });
        }
        rows.push(row);
        objects.push(object);
    }
    let mut text = render::table(&["group", "keys", "replies", "names", "session replies"], &rows);
    if has_raised {
        text += "\n\nThese budgets are in force. A budget that was already higher has stayed as it was.";
    }
    Answer { text, json: json!({ "groups": objects }) }
}
