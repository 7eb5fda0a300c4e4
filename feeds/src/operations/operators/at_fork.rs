//! Resets the lost lanes of a feed to the places at which their logs were forked. A lane is the part of a feed that reads one group. It is
//! *lost* if it has stopped because going on would skip or repeat records.

use lovebird_core::format::position::Position;
use lovebird_core::ports::transport::Read;

use crate::delivery::forks::ForkedLog;
use crate::delivery::outlets::link;
use crate::delivery::place::Place;
use crate::delivery::registry::{Command, Order, Query};
use crate::delivery::scan::Scan;
use crate::{Feed, Kind, SourceId, Start};

/// `own` is the feed in this node's program. The outer error makes the operator try again. The inner one is a final refusal.
pub(super) async fn reset(
    place: &Place,
    feed: &str,
    own: Option<&Feed>,
    id: u64,
    only: Option<u32>,
) -> Result<Result<(), String>, String> {
    let registry = place.registry().await?;
    let answered =
        registry.query(Query::State, Read::Linearizable).await.map_err(|error| error.to_string())?;
    let Some(entry) = answered.answer.state().unwrap_or_default().feeds.remove(feed) else {
        return Ok(Err(format!(
            "there is no feed {feed:?} that can begin at a fork. A source begins again with `--from first`"
        )));
    };
    if entry.last_order == id {
        return Ok(Ok(()));
    }
    if registry.replica_status().await?.versions.service < 2 {
        return Ok(Err(
            "a reset at a fork needs the newest version of the feeds: end the upgrade or its pin".to_owned(),
        ));
    }

    let source = place.groups(&entry.definition.source).await?;
    let mut ends = Vec::new();
    for (group, lane) in entry.lanes.iter().filter(|(group, _)| only.is_none_or(|only| only == **group)) {
        if !lane.trouble.as_ref().is_some_and(|trouble| trouble.is_lost) {
            continue;
        }
        if lane.position().map_or(lane.start == Start::State, |position| Scan::of(position).is_some()) {
            return Ok(Err(format!("{feed}/{group} has not finished its first copy: begin it with a state")));
        }
        if entry.definition.kind == Kind::ExactlyOnce && entry.can_read_state {
            return Ok(Err(format!(
                "{feed}/{group} keeps a copy of a state, which would keep the changes that the restore has undone: begin it with a state"
            )));
        }
        let checkpoint = lane.position().unwrap_or(Position::new(0, 0, 0));
        let log = ForkedLog::of(source.client(*group)?).await?;
        let mut end = match log.fork(checkpoint).await? {
            Ok(fork) => fork,
            Err(reason) => {
                return Ok(Err(format!(
                    "the log of group {group} {reason}. Nothing has changed: reset that group first, with `--group {group}` \
                     and `--from now` or `--from state`"
                )));
            }
        };
        // A sink is lost only if it is beyond the fork. But a link is also lost if a target has gone back, and may have a backlog then.
        if let Kind::Link(target) = &entry.definition.kind
            && !own.is_some_and(|feed| feed.outlet.has_cursor_in_cluster())
        {
            let link = link::id_of(&SourceId::new(feed, *group), lane.epoch);
            let cursors = link::cursors_in(place.groups(target).await?, link).await?;
            let reach = cursors.values().map(|cursor| cursor.index).fold(checkpoint.index(), u64::max);
            if reach < end.index() {
                end = log.place_after(reach).await?;
            }
        }
        ends.push((*group, end));
    }
    if ends.is_empty() {
        return Ok(Err(format!("{feed} is not lost there, so it needs no reset")));
    }

    // One batch becomes one entry. So no lane can start at the log's present end between its `Reset` and the `Ends` that names its fork.
    let mut commands = Vec::new();
    for (following, (group, _)) in (0..ends.len() as u64).rev().zip(&ends) {
        let order = Order::Reset { group: Some(*group), start: Start::Now };
        commands.push(Command::Order { feed: feed.to_owned(), id: id.wrapping_add(following), order });
    }
    commands.push(Command::Ends { feed: feed.to_owned(), ends });
    for outcome in
        registry.without_session().propose_all(&commands).await.map_err(|error| error.to_string())?
    {
        if let Err(refusal) = outcome.map_err(|error| error.to_string())?.reply {
            return Ok(Err(refusal));
        }
    }
    Ok(Ok(()))
}
