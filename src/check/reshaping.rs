//! Tests the two methods of a reshape, without a cluster.

use std::fmt::{self, Debug};
use std::time::Duration;

use lovebird_core::format::identity::ClusterId;
use lovebird_core::format::versions::LIBRARY_VERSION;
use lovebird_core::service::detached::{Content, Detached, Place};
use lovebird_core::service::encoding::Values;
use lovebird_core::service::reshaping::OwnedKeys;
use lovebird_core::service::{Erased, Model};

use super::engine::scratch;
use crate::shards::group_of;
use crate::status::Versions;
use crate::{Keyed, Service};

/// The log time of the first command: the beginning of 2026.
const BEGINNING: Duration = Duration::from_secs(1_767_225_600);

/// A store may round a deadline by this much.
pub(super) const ROUNDING_MAX: Duration = Duration::from_secs(1);

/// The old group fires at most so many wakes, in case its timers repeat for ever.
const WAKES_MAX: usize = 1_000;

/// Checks `retain_keys` and `import_snapshot` in a plain `#[test]`. [The guide](crate::guide::growing) has an example.
///
/// It applies your commands to one group of the old service, and reshapes that into groups of the new one. Then all this must
/// hold:
///
/// - The group that owns a query's key answers as the old group does.
/// - Each other group answers as an empty service does. So no balance exists twice.
/// - The timers of all groups together emit the same events as those of the old group, within a second of their times, and the answers still agree afterwards.
///
/// So choose commands that fill each part of the state, timers too, and queries that read each part.
#[must_use = "nothing is checked before `check`"]
pub struct Reshaping<Old: Service, New> {
    old: Box<dyn Fn() -> Old>,
    new: Box<dyn Fn() -> New>,
    count: u32,
    /// Finds the group of a query among so many.
    owner: fn(&Old::Query, u32) -> u32,
    commands: Vec<Old::Proposal>,
    queries: Vec<Old::Query>,
}

impl<Old, New> Reshaping<Old, New>
where
    Old: Service<Query: Debug, Answer: PartialEq + Debug>,
    New: Service<Query = Old::Query, Answer = Old::Answer>,
{
    /// The old service becomes `count` groups of the new one. For more groups alone, pass the same service twice.
    /// For a service without keys, use [`Reshaping::without_shards`].
    pub fn new(old: impl Fn() -> Old + 'static, new: impl Fn() -> New + 'static, count: u32) -> Self
    where
        Old::Query: Keyed,
    {
        Reshaping {
            count,
            owner: |query, count| group_of(query.key(), count),
            ..Self::without_shards(old, new)
        }
    }

    /// The old service becomes one group of the new one, for example on disk. Its queries need no key.
    pub fn without_shards(old: impl Fn() -> Old + 'static, new: impl Fn() -> New + 'static) -> Self {
        Reshaping {
            old: Box::new(old),
            new: Box::new(new),
            count: 1,
            owner: |_, _| 0,
            commands: Vec::new(),
            queries: Vec::new(),
        }
    }

    /// Adds commands for the old service. They come a millisecond apart, and no timer fires between them.
    pub fn commands(mut self, commands: impl IntoIterator<Item = Old::Proposal>) -> Self {
        self.commands.extend(commands);
        self
    }

    /// Adds queries. With shards, each must concern only its own key.
    pub fn queries(mut self, queries: impl IntoIterator<Item = Old::Query>) -> Self {
        self.queries.extend(queries);
        self
    }

    /// Runs the check.
    ///
    /// # Panics
    /// Panics with a description of the first mistake. Also panics if no query tells the old state from an empty one.
    #[track_caller]
    pub fn check(self) {
        if let Err(mistake) = self.find_mistake() {
            panic!("the reshape is wrong: {mistake}");
        }
    }

    fn find_mistake(&self) -> Result<(), String> {
        if self.count == 0 {
            return Err("it needs at least one group".to_owned());
        }
        let mut old = begin((self.old)().erase())?;
        for proposal in &self.commands {
            let mut bytes = Vec::new();
            Values::<Old>::write_proposal(Values::<Old>::NEWEST, proposal, &mut bytes)
                .map_err(|error| error.0)?;
            let place = next_place(&old, old.place().time_ns.max(BEGINNING.as_nanos() as u64) + 1_000_000);
            let command =
                if Old::MODEL == Model::PrimaryBackup { old.execute(place, &bytes)? } else { bytes };
            old.apply(place, &Content::Command(command.into()))?;
        }
        let mut groups = split(&old, self.count, &|| (self.new)().erase())?;
        if !self.compare_answers(&old, &groups, "after the reshape")? {
            return Err(
                "each query has the answer of an empty service: add commands and queries for the same keys"
                    .to_owned(),
            );
        }
        compare_timers(&mut old, &mut groups)?;
        self.compare_answers(&old, &groups, "after the timers have fired").map(drop)
    }

    /// Returns whether any answer differs from that of an empty service.
    fn compare_answers(&self, old: &Detached, groups: &[Detached], when: &str) -> Result<bool, String> {
        let (empty, mut has_data) = (begin((self.new)().erase())?, false);
        for query in &self.queries {
            let (whole, nothing) = (ask::<Old>(old, query)?, ask::<New>(&empty, query)?);
            has_data |= whole != nothing;
            for (number, group) in (0..).zip(groups) {
                let answer = ask::<New>(group, query)?;
                if number == (self.owner)(query, self.count) {
                    if answer != whole {
                        return Err(format!(
                            "{when}, group {number} answers {query:?} with {answer:?}, but the old group with {whole:?}. \
                             `import_snapshot` and `retain_keys` must keep all data of the group's own keys"
                        ));
                    }
                } else if answer != nothing {
                    return Err(format!(
                        "{when}, group {number} answers {query:?} with {answer:?}, although another group owns that key. \
                         `retain_keys` must drop all data of other keys, with their timers"
                    ));
                }
            }
        }
        Ok(has_data)
    }
}

fn ask<S: Service>(replica: &Detached, query: &S::Query) -> Result<S::Answer, String> {
    let query = Values::<S>::encode(Values::<S>::NEWEST, query).map_err(|error| error.0)?;
    Values::<S>::decode_reply(replica.query(&query)?).map_err(|error| error.0)
}

/// An empty replica at its newest version.
fn begin(service: Erased) -> Result<Detached, String> {
    let mut replica = Detached::new(service, scratch);
    replica.begin(ClusterId::default())?;
    replica.switch(Versions { library: LIBRARY_VERSION, service: replica.newest_version() })?;
    Ok(replica)
}

fn next_place(replica: &Detached, time_ns: u64) -> Place {
    let last = replica.place();
    Place { index: last.index + 1, term: 1, time_ns: time_ns.max(last.time_ns), ..last }
}

fn split(old: &Detached, count: u32, make: &dyn Fn() -> Erased) -> Result<Vec<Detached>, String> {
    let saved = old.save()?;
    let child = |number| {
        let mut child = Detached::new(make(), scratch);
        child.inherit(&saved, (count > 1).then_some(&OwnedKeys::new(number, count, 1)))?;
        // The new nodes get only what a snapshot has.
        let mut node = Detached::new(make(), scratch);
        node.restore(&child.save()?).map(|()| node)
    };
    (0..count).map(child).collect()
}

/// Fires the timers up to the log time `until`, and adds their events and deadlines. Returns the time of the next one.
fn fire(
    replica: &mut Detached,
    until: u64,
    wakes_max: usize,
    events: &mut Vec<(String, u64)>,
    wakes: &mut Vec<u64>,
) -> Result<Option<u64>, String> {
    for _ in 0..wakes_max {
        let Some(due) = replica.next_wake()?.filter(|due| *due <= until) else { break };
        let outputs = replica.apply(next_place(replica, due), &Content::Wake)?;
        events.extend(outputs.outlines.iter().map(|event| (format!("{event:?}"), due)));
        wakes.push(due);
    }
    replica.next_wake()
}

fn compare_timers(old: &mut Detached, groups: &mut [Detached]) -> Result<(), String> {
    let firsts: Vec<Option<u64>> =
        groups.iter_mut().map(|group| group.next_wake()).collect::<Result<_, _>>()?;
    if let Some((expected, found)) = old.next_wake()?.zip(firsts.into_iter().flatten().min()) {
        compare_deadlines("the first timer", expected, found)?;
    }

    let (mut expected, mut found) = (Vec::new(), Vec::new());
    let mut old_wakes: Vec<u64> = Vec::new();
    let mut new_wakes: Vec<u64> = Vec::new();
    let until = fire(old, u64::MAX, WAKES_MAX, &mut expected, &mut old_wakes)?
        .map_or(u64::MAX, |next| next.saturating_sub(1));
    for group in groups {
        fire(group, until, WAKES_MAX, &mut found, &mut new_wakes)?;
    }
    let count =
        |events: &[(String, u64)], event: &str| events.iter().filter(|(other, _)| other == event).count();
    let mut events = expected.iter().chain(&found).map(|(event, _)| event);
    if let Some(event) = events.find(|event| count(&expected, event) != count(&found, event)) {
        return Err(format!(
            "the timers of the new groups emit {event} {} times, but those of the old group {} times. Each timer must \
             stay in exactly one group",
            count(&found, event),
            count(&expected, event)
        ));
    }
    expected.sort();
    found.sort();
    let mut pairs = expected.iter().zip(&found);
    pairs.try_for_each(|((event, expected), (_, found))| {
        compare_deadlines(&format!("the timer that emits {event}"), *expected, *found)
    })?;

    // A timer need not emit an event, and one wake can serve the timers of several new groups.
    new_wakes.into_iter().try_for_each(|found| {
        let nearest = old_wakes.iter().chain([&until]).min_by_key(|expected| expected.abs_diff(found));
        match nearest.filter(|_| !old_wakes.is_empty()) {
            Some(expected) => compare_deadlines("a timer", *expected, found),
            None => Ok(()),
        }
    })
}

fn compare_deadlines(timer: &str, expected_ns: u64, found_ns: u64) -> Result<(), String> {
    let difference = Duration::from_nanos(expected_ns.abs_diff(found_ns));
    if difference <= ROUNDING_MAX {
        return Ok(());
    }
    let way = if found_ns < expected_ns { "earlier" } else { "later" };
    Err(format!("{timer} is due {difference:?} {way} than in the old group. Check the unit of its deadline"))
}

impl<Old: Service, New> Debug for Reshaping<Old, New> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reshaping").field("count", &self.count).finish_non_exhaustive()
    }
}
