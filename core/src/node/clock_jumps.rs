//! Moves log time forward after the wall clocks have jumped: by a setting, or at an operator's command.
//!
//! Each node moves all its replicas, because any of them may lead. It moves them only to a time on which most voters' clocks agree.

use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::collections::CollectMap;
use crate::groups::Groups;
use crate::instance::Instance;
use crate::monitoring::journal::Severity;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::{Role, calls};
use crate::raft::log_time::rules::{CLOCKS_APART_MAX, agreed_time};

/// Time between two comparisons of the clocks.
const INTERVAL: Duration = Duration::from_secs(2);

const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub(super) async fn follow(first: Arc<Instance>, groups: Weak<Groups>, jump_max: Duration) {
    while first.stop.get().is_none() {
        runtime::sleep(INTERVAL).await;
        // If the clocks differ, their nodes warn.
        let _ = catch_up(&first, &groups, jump_max).await;
    }
}

/// Moves each replica of this node that is at most `jump_max` behind. Returns the longest step in seconds.
pub(super) async fn catch_up(
    first: &Instance,
    groups: &Weak<Groups>,
    jump_max: Duration,
) -> Result<u64, String> {
    let Instance { consensus, peers, replica, .. } = first;
    if consensus.on_demand().is_some() {
        return Err("only the first group can correct the time".to_owned());
    }
    let membership = &consensus.membership();
    let others = membership.members.keys().filter(|id| **id != peers.local() && membership.is_voter(**id));
    let asked = others.map(|id| async {
        Some((
            *id,
            peers.status(*id, membership, REPLY_TIMEOUT).await?.clock?.wall_ns,
            runtime::Instant::now(),
        ))
    });
    let (answers, now) = (join_all(asked).await, runtime::Instant::now());
    let others = answers
        .into_iter()
        .flatten()
        .map(|(id, wall, at)| (id, wall.saturating_add(at.until(now).as_nanos() as u64)));
    let clocks = others.chain([(peers.local(), consensus.clock().reading().wall_ns)]).collect_map();
    let time = agreed_time(&clocks, membership).ok_or_else(|| {
        format!("no majority of the voters answers with clocks within {CLOCKS_APART_MAX:?} of each other")
    })?;
    let further = groups.upgrade().map(|groups| groups.replicas.servers()).unwrap_or_default();
    let all = further.iter().map(|servers| &servers.instance.consensus).chain([consensus]);
    let steps: Vec<_> =
        all.map(|consensus| (consensus.clock().jump_to(time, jump_max).as_secs(), consensus)).collect();
    let seconds = steps.iter().map(|(seconds, _)| *seconds).max().unwrap_or(0);
    // A follower may be behind only because its leader's messages are late.
    if steps.iter().any(|(seconds, consensus)| *seconds > 0 && consensus.leadership().role == Role::Leader) {
        replica.telemetry().announce(
            Severity::Warning,
            format!("log time has jumped {seconds} s forward, to the wall clocks"),
        );
    }
    Ok(seconds)
}

/// Makes all members catch up. Returns a sentence for the operator.
pub(super) async fn correct_all(first: &Instance, groups: &Weak<Groups>) -> Result<String, String> {
    let (peers, membership) = (&first.peers, &first.consensus.membership());
    let asked = membership.members.keys().map(|id| async {
        if *id == peers.local() {
            return catch_up(first, groups, Duration::MAX).await;
        }
        let node = peers.endpoint_of(*id, membership);
        let answer =
            peers.in_time(*id, REPLY_TIMEOUT * 3, calls::catch_up_time(&*node, peers.route(*id))).await;
        answer
            .ok()
            .and_then(Result::ok)
            .ok_or_else(|| format!("node {} does not answer, or needs an upgrade", id.node))?
    });
    let results = join_all(asked).await;
    let done = match results.iter().flatten().max() {
        Some(seconds @ 1..) => format!("log time has jumped {seconds} s forward"),
        _ => "log time has not changed".to_owned(),
    };
    match results.into_iter().find_map(Result::err) {
        None => Ok(format!("{done}, and is not behind the wall clocks")),
        Some(reason) => Err(format!("{reason}. Elsewhere, {done}. You can repeat the command")),
    }
}
