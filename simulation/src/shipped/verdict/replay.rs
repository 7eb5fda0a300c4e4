//! Applies a recorded log to one new replica of the present release, and asks it the recorded queries.

use std::collections::BTreeMap;

use bytes::Bytes;
use lovebird::check::engine::panics::catch;
use lovebird::check::engine::scratch;
use lovebird_core::format::reply::Reply;
use lovebird_core::service::detached::{Content, Detached, Outputs, Place, StateOutline};
use lovebird_core::service::outline::Outline;

use super::compare::value_of;
use crate::shipped::recording::{History, RecordedGroup};

/// The results of one record, or of the beginning.
pub(super) struct Step {
    pub(super) outputs: Outputs,
    /// All times in the past count as the record's own.
    pub(super) next_wake: Option<u64>,
    pub(super) state: Option<StateOutline>,
    /// The answers to each query, in the contexts that it has had, and without any order.
    pub(super) answers: BTreeMap<Bytes, Vec<Outline>>,
}

pub(super) struct Replay {
    /// One for each log index from 0, up to a failure.
    pub(super) steps: Vec<Step>,
    pub(super) failure: Option<String>,
}

/// The records after which a replay keeps the state.
#[derive(Clone, Copy)]
pub(super) enum States {
    /// Those after which a node has kept it, and both ends of the log.
    Recorded,
    /// All between these log indexes, including both.
    Between(u64, u64),
}

impl Replay {
    /// `before_record` runs before each record.
    pub(super) fn of(group: &RecordedGroup, states: States, before_record: fn()) -> Replay {
        Replay::with_other_outcomes(group, states, before_record, &[])
    }

    /// A replay in which the skips at a risk of these log indexes have ended the other way.
    pub(super) fn with_other_outcomes(
        group: &RecordedGroup,
        states: States,
        before_record: fn(),
        others: &[u64],
    ) -> Replay {
        let history = group.history();
        let keeps_state = |index: u64| match states {
            States::Recorded => {
                index == history.last_index() || history.record(index).is_none_or(|it| !it.states.is_empty())
            }
            States::Between(first, last) => (first..=last).contains(&index),
        };
        let mut steps = Vec::new();
        let replayed = catch(|| {
            let (family, number) = group.first_form();
            let replica = &mut Detached::new((family.make)(&family.group(number)), scratch);
            replica.begin(history.beginning().origin)?;
            for index in 0..=history.last_index() {
                let mut outputs = Outputs::default();
                if let Some(record) = history.record(index) {
                    before_record();
                    follow_versions(replica, record.place)?;
                    let content =
                        if others.contains(&index) { record.other_content() } else { &record.content };
                    outputs = replica.apply(record.place, content)?;
                }
                if group.is_reshaped_after(index) {
                    let keys = family.keys_in(&group.family, group.group.number);
                    let saved = replica.save()?;
                    *replica = Detached::new((group.family.make)(&group.group), scratch);
                    replica.inherit(&saved, keys.as_ref())?;
                }
                let next_wake = replica.next_wake()?.map(|due| due.max(replica.place().time_ns));
                let state = keeps_state(index).then(|| replica.capture()?.outline()).transpose()?;
                steps.push(Step { outputs, next_wake, state, answers: ask(group, &history, replica)? });
            }
            Ok(())
        });
        Replay { steps, failure: replayed.err() }
    }
}

/// Switches the replica to the versions of `place`, but never back to an older version of the service. A query from before a reshape can
/// have such a version, and the reshaped replica must not migrate a second time.
fn follow_versions(replica: &mut Detached, place: Place) -> Result<(), String> {
    let own = replica.place().versions;
    if own == place.versions || own.service > place.versions.service {
        return Ok(());
    }
    replica.switch(place.versions)
}

/// Asks the queries that nodes have got at the replica's log index.
fn ask(
    group: &RecordedGroup,
    history: &History,
    replica: &mut Detached,
) -> Result<BTreeMap<Bytes, Vec<Outline>>, String> {
    let reads = history.reads.get(&replica.place().index).into_iter().flatten();
    let mut asked: Vec<(&Bytes, Place)> =
        reads.flat_map(|(query, read)| read.places.iter().map(move |place| (query, *place))).collect();
    asked.sort_by_key(|(_, place)| (place.versions.service, place.versions.library));

    let mut answers = BTreeMap::<Bytes, Vec<Outline>>::new();
    for (query, place) in asked {
        follow_versions(replica, place)?;
        // A skipped record only sets the context.
        let of_record = replica.place();
        replica.apply(place, &Content::Skipped)?;
        if let Ok(Reply::Reply(answer)) = replica.query(query) {
            answers
                .entry(query.clone())
                .or_default()
                .push(value_of(group.family.types.answer, &answer).unordered());
        }
        replica.apply(of_record, &Content::Skipped)?;
    }
    Ok(answers)
}
