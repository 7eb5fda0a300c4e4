//! Runs the functions of the feeds on the recorded logs, to learn what each group must have got from links.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use lovebird::check::engine::panics::catch;
use lovebird::check::engine::{Finding, Kind, Logged};
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::service::outline::Outline;
use lovebird_feeds::offline::Lane;

use super::{Breach, compare};
use crate::check::diagnosis::trial::CLOCK_JUMP;
use crate::plan::Plan;
use crate::shipped::programs::lanes;
use crate::shipped::recording::{Record, Recording};

/// A proposal that a link makes to a group.
pub(super) struct Delivery {
    pub(super) proposal: Outline,
    /// Names the link and the record of its source.
    pub(super) origin: String,
    /// If the two releases map a record differently, either of them may have delivered it.
    pub(super) is_certain: bool,
}

/// Proposals, each with the position of its group in the recording.
type Routed = Vec<(usize, Outline)>;

/// What a release makes of each record, by the name of the feed, the position of its source, and the log index.
type Routes = BTreeMap<(String, usize, u64), Routed>;

/// Returns the deliveries to each group of the recording.
pub(super) fn route(plan: &Plan, recording: &Recording) -> Result<Vec<Vec<Delivery>>, Breach> {
    let mut current = Routes::new();
    for mut lane in lanes(&recording.definition.current) {
        each_record(recording, &mut lane, &mut current, route_twice)?;
    }
    // The previous release need not understand the records after the switch.
    let mut previous = Routes::new();
    for mut lane in recording.definition.whole_previous().iter().filter(|_| plan.has_builds()).flat_map(lanes)
    {
        each_record(recording, &mut lane, &mut previous, |recording, lane, record| {
            Ok(route_once(recording, lane, record).ok())
        })?;
    }
    previous.retain(|key, routed| current.get(key) != Some(routed));

    let is_drained = |end: &usize| {
        recording.drained.get().is_some_and(|it| it.contains(&recording.groups[*end].group.name))
    };
    let has_worked = !plan.beyond && !recording.has_lost_link.load(Ordering::Relaxed);
    let mut deliveries: Vec<Vec<Delivery>> = recording.groups.iter().map(|_| Vec::new()).collect();
    for (key @ (name, source, index), routed) in current.iter().chain(&previous) {
        let is_before_reshape = *index <= recording.groups[*source].history().accounted;
        let is_given_up = *index <= recording.groups[*source].history().given_up;
        for (target, proposal) in routed {
            // A reshape waits only for the links of the groups that it converts.
            if is_before_reshape
                && [source, target].iter().any(|end| recording.groups[**end].parent.is_some())
            {
                continue;
            }
            let origin =
                format!("the link {name}, for record {index} of {}", recording.groups[*source].label());
            let is_complete =
                has_worked && (!recording.has_ended() || is_drained(source) || is_drained(target));
            let is_certain = is_complete && !is_before_reshape && !is_given_up && !previous.contains_key(key);
            deliveries[*target].push(Delivery { proposal: proposal.clone(), origin, is_certain });
        }
    }
    Ok(deliveries)
}

fn each_record(
    recording: &Recording,
    lane: &mut Lane,
    routes: &mut Routes,
    route: impl Fn(&Recording, &mut Lane, &Record) -> Result<Option<Routed>, Finding>,
) -> Result<(), Breach> {
    let source = source_of(recording, lane);
    let history = recording.groups[source].history();
    for record in &history.records {
        let index = record.place.index;
        let routed =
            route(recording, lane, record).map_err(|finding| Breach::from(finding).at(&history, index))?;
        routes.extend(routed.map(|routed| ((lane.name().to_owned(), source, index), routed)));
    }
    Ok(())
}

fn source_of(recording: &Recording, lane: &Lane) -> usize {
    let (name, number) = lane.source();
    recording.position(name, number)
}

/// After a change of the leader, another node maps the same record at a later time.
fn route_twice(recording: &Recording, lane: &mut Lane, record: &Record) -> Result<Option<Routed>, Finding> {
    let first = route_once(recording, &mut lane.clone(), record);
    madsim::time::advance(CLOCK_JUMP);
    let second = route_once(recording, lane, record);

    let finding = |what: &str| {
        let source = &recording.groups[source_of(recording, lane)];
        let index = record.place.index;
        Finding::new(
            Kind::Feed,
            format!("The feed {} {what} record {index} of {}.", lane.name(), source.label()),
        )
        .with(format!("record {index}: {}", source.family.types.show_content(&record.content)))
    };
    match (first, second) {
        (Err(reason), _) | (_, Err(reason)) => {
            Err(finding("fails at").with(reason).advise("It would never get past this record."))
        }
        (Ok(first), Ok(second)) if first == second => Ok(Some(first)),
        (Ok(first), Ok(second)) => {
            let [first, second] =
                [first, second].map(|routed| Outline::List(routed.into_iter().map(|it| it.1).collect()));
            Err(finding("is not deterministic: it returns different commands for")
                .with_all(compare::values("commands", &first, &second))
                .advise("After a crash, the link would lose or repeat commands. Its function must use no clock, no random numbers, no counter, and no order of a `HashMap`."))
        }
    }
}

/// Runs the function of a feed on one record.
pub(in crate::shipped) fn route_once(
    recording: &Recording,
    lane: &mut Lane,
    record: &Record,
) -> Result<Routed, String> {
    let Some(raw) = raw(record).filter(|raw| lane.reads(raw)) else { return Ok(Routed::new()) };
    let proposals = catch(|| lane.route(raw))?;
    let routed = proposals.iter().filter_map(|(number, proposal)| {
        let target = recording.position(lane.target()?, *number);
        Some((target, compare::value_of(recording.groups[target].family.types.proposal, proposal)))
    });
    Ok(routed.collect())
}

/// `None` if the record has failed on all replicas.
fn raw(Record { place, content, outputs, .. }: &Record) -> Option<RawRecord> {
    let (_, outputs) = outputs.first()?;
    Some(
        Logged { place: *place, content: content.clone(), outputs: outputs.clone(), inputs: Vec::new() }
            .raw(),
    )
}
