//! Converts data for the output: to JSON values, and to text.

use std::ops::RangeInclusive;
use std::time::Duration;

use lovebird_core::format::entry::{EntryId, EntryKind};
use lovebird_core::format::identity::Identity;
use lovebird_core::ports::log_store::{LogState, Vote};
use lovebird_storage::log::inspect::{GroupReport, Seal};
use lovebird_storage::snapshot::inspect::{SnapshotView, State};
use serde_json::{Value, json};
use time::UtcDateTime;
use time::macros::format_description;

/// Formats nanoseconds since the Unix epoch as in RFC 3339. The entries that consensus creates have the time 0, which becomes `-`.
pub(crate) fn time(nanos: u64) -> String {
    if nanos == 0 {
        return "-".to_owned();
    }
    let form = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:9]Z");
    (UtcDateTime::UNIX_EPOCH + Duration::from_nanos(nanos)).format(form).expect("a time has all these parts")
}

pub(crate) fn entry(id: EntryId) -> Value {
    json!({ "term": id.term, "number": id.raft_index })
}

pub(crate) fn vote(vote: Vote) -> Value {
    json!({ "term": vote.term, "node": vote.node.to_string(), "granted": vote.committed })
}

pub(crate) fn vote_text(vote: Vote) -> String {
    let granted = if vote.committed { ", granted by a majority" } else { "" };
    format!("in term {} for {}{granted}", vote.term, vote.node)
}

pub(crate) fn kind(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::Blank => "blank",
        EntryKind::Membership => "membership",
        EntryKind::Barrier => "barrier",
        EntryKind::Commands => "commands",
        EntryKind::Outcomes => "outcomes",
        EntryKind::Sessions => "sessions",
        EntryKind::Version => "version",
        EntryKind::Wake => "wake",
    }
}

pub(crate) fn seal(seal: Seal) -> &'static str {
    match seal {
        Seal::Open => "open",
        Seal::Footer => "footer",
        Seal::NoFooter => "no footer",
    }
}

/// Formats a range, for example as `3` or as `3-7`.
pub(crate) fn range(range: &RangeInclusive<u64>) -> String {
    if range.start() == range.end() {
        return range.start().to_string();
    }
    format!("{}-{}", range.start(), range.end())
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

pub(crate) fn identity(identity: &Result<Identity, String>) -> Value {
    match identity {
        Ok(identity) => json!({
            "verdict": "good",
            "cluster": identity.cluster.to_string(),
            "cluster_name": identity.cluster_name,
            "initial_members": identity.initial_members,
            "node": identity.id.to_string(),
            "model": identity.model.to_string(),
            "starts": identity.starts,
        }),
        Err(reason) => json!({ "verdict": "damaged", "reason": reason }),
    }
}

/// Describes the identity in one line. Does not report problems with the identity.
pub(crate) fn identity_text(identity: &Identity) -> String {
    let members: Vec<String> = identity.initial_members.iter().map(u64::to_string).collect();
    format!(
        "cluster {:?} ({}), initial members {}, node {}, {} model, starts {}",
        identity.cluster_name,
        identity.cluster,
        members.join(" "),
        identity.id,
        identity.model,
        identity.starts
    )
}

pub(crate) fn group(report: &GroupReport) -> Value {
    let LogState { purged, last, vote: voted, committed, first_index, last_index } = &report.state;
    json!({
        "group": report.group,
        "first_log_index": first_index,
        "last_log_index": last_index,
        "first_entry_number": report.first,
        "last_entry": last.map(entry),
        "purged": purged.map(entry),
        "vote": voted.map(vote),
        "committed": committed.map(entry),
    })
}

pub(crate) fn group_text(report: &GroupReport) -> String {
    let state = &report.state;
    let records = match state.first_index <= state.last_index {
        true if state.first_index > 0 => {
            format!("log indexes {}", range(&(state.first_index..=state.last_index)))
        }
        _ => format!("no records after log index {}", state.last_index),
    };
    let entries = match (report.first, state.last) {
        (Some(first), Some(last)) => format!("entries {}", range(&(first..=last.raft_index))),
        _ => "no entries".to_owned(),
    };
    let last = state.last.map(|last| format!("term {}", last.term));
    let purged = state.purged.map(|purged| format!("purged up to entry {purged}"));
    let committed = state.committed.map(|committed| format!("committed entry {committed}"));
    let vote = state.vote.map(|vote| format!("vote {}", vote_text(vote)));
    let more = [last, purged, committed, vote].into_iter().flatten();
    let parts: Vec<String> = [records, entries].into_iter().chain(more).collect();
    format!("group {}: {}", report.group, parts.join(", "))
}

/// Converts a snapshot to JSON. `order` is 1 for the newest finished snapshot of a group, 2 for the one before it, and so on.
pub(crate) fn snapshot(view: &SnapshotView, order: Option<usize>) -> Value {
    let mut value = json!({
        "group": view.group,
        "file": view.path.display().to_string(),
        "bytes": view.bytes,
        "state": snapshot_state(&view.state),
    });
    match &view.state {
        State::Finished { meta, id } => {
            value["log_index"] = json!(meta.numbering.last_index);
            value["entry"] = entry(meta.last_entry());
            value["version"] = json!(meta.service_version());
            value["checksum"] = json!(format!("{:08x}", id.checksum));
            value["order"] = json!(order);
        }
        State::Unfinished => {}
        State::Refused(reason) | State::Newer(reason) => value["reason"] = json!(reason),
    }
    value
}

pub(crate) fn snapshot_state(state: &State) -> &'static str {
    match state {
        State::Finished { .. } => "finished",
        State::Unfinished => "unfinished",
        State::Refused(_) => "refused",
        State::Newer(_) => "newer",
    }
}
