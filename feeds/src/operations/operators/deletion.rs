//! Keeps an operator from deleting groups that a feed still reads or writes.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::format::directory::FEEDS_NAME;

use crate::delivery::registry::Registry;
use crate::streams::jobs::host::Host;
use crate::{Feed, Mode};

/// Names the feeds that use `name`, if there are any. `own` are the feeds of this node's program.
pub(crate) async fn reason_to_keep(
    host: &Host,
    own: &[Arc<Feed>],
    name: &str,
) -> Result<Option<String>, String> {
    // A deleted version of a job may stay in the program, together with its views.
    let is_version = match host.is_deleted_version(name).await? {
        Some(true) => return Ok(None),
        known => known.is_some(),
    };
    let registry = match host.place.ids(FEEDS_NAME) {
        Some(_) => host.registry().await?,
        None => Registry::default(),
    };
    let registered = registry.feeds.iter().filter(|(_, entry)| entry.mode != Mode::Removed);
    // The registry knows no views, and no feed that has yet to begin.
    let others = own.iter().filter(|feed| {
        (feed.view.is_some() || !registry.feeds.contains_key(&feed.name)) && host.board.terms(feed).holds_log
    });
    let users: BTreeSet<&String> = registered
        .map(|(feed, entry)| (feed, &entry.definition))
        .chain(others.map(|feed| (&feed.name, &feed.definition)))
        .filter(|(_, definition)| !host.place.is_deleted(&definition.source))
        .filter(|(_, definition)| definition.names().any(|used| used == name))
        .map(|(feed, _)| feed)
        .collect();
    let advice = match is_version {
        true => "delete a version of a job with `lovebird jobs delete`",
        false if own.iter().any(|feed| feed.view.is_some()) => {
            "first end them with `lovebird feeds remove`, and take views out of the program"
        }
        false => "first end them with `lovebird feeds remove`",
    };
    Ok((!users.is_empty()).then(|| format!("these feeds still read or write {name}: {users:?}; {advice}")))
}
