//! Tells what has happened in a run, with a line for each record.

use bytes::Bytes;
use lovebird_core::service::detached::Content;

use crate::check::engine::diff::abridge;
use crate::check::engine::{Disturbance, Judge, Logged, Types, label};

/// A long story shows so many lines at its beginning, and as many at its end.
const END_LINES_MAX: usize = 12;

/// A group is the position of its judge.
pub(super) enum Line {
    Begin {
        group: usize,
        version: u32,
        has_previous: bool,
    },
    Record {
        group: usize,
        position: usize,
        origin: Option<Origin>,
    },
    Plan {
        group: usize,
        term: u64,
        proposal: Bytes,
    },
    Elect {
        term: u64,
    },
    Query {
        group: usize,
        query: Bytes,
    },
    /// So many nanoseconds.
    Pass(u64),
    Disturb {
        group: usize,
        disturbance: Disturbance,
    },
    Switch {
        group: usize,
        version: u32,
    },
    Idle,
    Replay,
}

/// Who has proposed a command, if no client has.
pub(super) enum Origin {
    Link(String),
    Leader,
    DeposedLeader { term: u64 },
}

pub(super) fn tell(story: &[Line], judges: &[Judge]) -> Vec<String> {
    let mut lines = Vec::new();
    let mut pause_ns = 0;
    for (number, line) in story.iter().enumerate() {
        if let Line::Pass(nanos) = line {
            pause_ns += nanos;
        }
        let Some(text) = text_of(line, judges, number + 1 == story.len()) else { continue };
        if pause_ns > 0 {
            lines.push(format!("{} later:", duration(std::mem::take(&mut pause_ns))));
        }
        lines.push(text);
    }
    if lines.len() > 2 * END_LINES_MAX + 1 {
        let middle = END_LINES_MAX..lines.len() - END_LINES_MAX;
        lines.splice(middle.clone(), [format!("({} more lines)", middle.len())]);
    }
    lines
}

/// Leaves out what concerns only groups without a record, and the records that bring a job nothing.
fn text_of(line: &Line, judges: &[Judge], is_last: bool) -> Option<String> {
    let name = |group: &usize| label(judges[*group].group());
    let is_used =
        |group: &usize| is_last || judges[*group].log().iter().any(|logged| matters(&judges[*group], logged));
    Some(match line {
        Line::Pass(_) => return None,
        Line::Disturb { group, .. } | Line::Switch { group, .. } if !is_used(group) => return None,
        Line::Begin { group, version, has_previous } => {
            let company = if *has_previous { ", beside the previous release" } else { "" };
            format!("{} begins at version {version}{company}", name(group).trim_end_matches("/0"))
        }
        Line::Record { group, position, origin } => {
            let judge = &judges[*group];
            // A job's first record only begins it.
            let is_last = is_last && *position > 0;
            let logged = judge.log().get(*position).filter(|logged| is_last || matters(judge, logged))?;
            let owner =
                if judge.group().name.is_empty() { String::new() } else { format!(" of {}", name(group)) };
            let origin = match origin {
                None => String::new(),
                Some(Origin::Link(feed)) => format!(", from {feed}"),
                Some(Origin::Leader) => ", from the leader's task".to_owned(),
                Some(Origin::DeposedLeader { term }) => format!(", from the deposed leader of term {term}"),
            };
            format!("record {}{owner}{origin}: {}", logged.place.index, record(judge, logged))
        }
        Line::Plan { group, term, proposal } => {
            let proposal = Types::show(judges[*group].family().types.proposal, proposal);
            format!("in term {term}, the leader of {} plans {proposal}", name(group))
        }
        Line::Elect { term } => format!("another leader begins term {term}"),
        Line::Query { group, query } => {
            format!(
                "{} answers the query {}",
                name(group),
                Types::show(judges[*group].family().types.query, query)
            )
        }
        Line::Disturb { group, disturbance } => {
            let what = match disturbance {
                Disturbance::Restart => "restarts from its snapshot",
                Disturbance::CatchUp => "catches up from another's snapshot",
                Disturbance::Upgrade => "is upgraded, with a snapshot of the previous release",
                Disturbance::Rollback => "is rolled back, with a snapshot of the new release",
            };
            format!("a replica of {} {what}", name(group))
        }
        Line::Switch { group, version } => format!("{} switches to version {version}", name(group)),
        Line::Idle => "the links are idle".to_owned(),
        Line::Replay => "in the next second of the system's clock, a new replica applies the log".to_owned(),
    })
}

fn matters(judge: &Judge, logged: &Logged) -> bool {
    let is_empty_delivery =
        judge.family().is_job() && logged.inputs.is_empty() && logged.outputs.events.is_empty();
    logged.content != Content::Skipped && !is_empty_delivery
}

fn record(judge: &Judge, logged: &Logged) -> String {
    let family = judge.family();
    let mut text = match logged.reply() {
        _ if family.is_job() && logged.inputs.is_empty() => "the watermark moves".to_owned(),
        Some(reply) if !family.is_job() => {
            format!(
                "{} -> {}",
                family.types.show_content(&logged.content),
                Types::show(family.types.reply, &reply)
            )
        }
        _ => family.types.show_content(&logged.content),
    };
    if !logged.outputs.outlines.is_empty() {
        text += &format!(", emits {}", abridge(&format!("{:?}", logged.outputs.outlines)));
    }
    text
}

fn duration(nanos: u64) -> String {
    let seconds = nanos as f64 / 1e9;
    let units = [(86_400.0, "days"), (3_600.0, "hours"), (60.0, "minutes"), (1.0, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= *size).unwrap_or((0.001, "ms"));
    format!("{:.1} {unit}", seconds / size)
}
