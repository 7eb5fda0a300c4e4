//! Takes a workload, and the replicas of a judge, through a reshape.

use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;
use lovebird_core::service::reshaping::OwnedKeys;

use super::judge::compare_values;
use super::panics::catch;
use super::replica::Replica;
use super::timers::different_timers;
use super::{Definition, Family, Finding, Judge, Kind, Knowledge, Logged, Release, Types, label, states};
use crate::check::Rng;
use crate::check::reshaping::ROUNDING_MAX;

/// The number of queries that compare a state before and after its move to disk.
const QUERIES: u64 = 32;

impl Family {
    /// Whether a reshape into `next` converts these groups. It leaves all others as they are.
    pub fn is_converted_to(&self, next: &Family) -> bool {
        (self.count, self.types.is_on_disk) != (next.count, next.types.is_on_disk)
    }

    /// The keys that the group `number` of `next` keeps. `None` if it keeps all that its parent has.
    pub fn keys_in(&self, next: &Family, number: u32) -> Option<OwnedKeys> {
        (next.count > self.count).then(|| OwnedKeys::new(number, next.count, self.count))
    }

    /// The same service with twice as many groups, or the reason why no reshape is meant to split it. A `retain_keys` that
    /// fails is no such reason, but a mistake.
    fn doubled(&self) -> Result<Family, String> {
        if !self.has_keys {
            return Err("it has no shards with keys, as `Workload::groups` declares them".to_owned());
        }
        if catch(|| Ok(lovebird_core::reshape::is_topic(&(self.make)(&self.group(0)))))? {
            return Err("it is a topic".to_owned());
        }
        let doubled = Family { count: 2 * self.count, ..self.clone() };
        let empty = Replica::begin(&Arc::new(self.clone()), &self.group(0), ClusterId::default());
        let keys = OwnedKeys::new(0, doubled.count, self.count);
        let lacks_it = |mut empty: Replica| catch(|| Ok(empty.detached.lacks_retain_keys(&keys))) == Ok(true);
        match empty.is_ok_and(lacks_it) {
            true => Err("it does not implement `retain_keys`".to_owned()),
            false => Ok(doubled),
        }
    }
}

impl Release {
    /// Checks the argument of `Workload::reshaped_to`.
    pub(super) fn check_successor(&self, next: &Release) -> Result<(), String> {
        let mut converts_any = false;
        for old in &self.families {
            let service = old.types.name;
            let Some(new) = next.family(&old.name).filter(|new| new.count.is_multiple_of(old.count)) else {
                if old.name.is_empty() {
                    return Err(format!(
                        "the simulator cannot shard the unsharded `{service}`: declare it with `Workload::of` in both workloads"
                    ));
                }
                return Err(format!(
                    "`reshaped_to` needs a successor of `{service}` with the name {:?}, and with {} groups or a multiple",
                    old.name, old.count
                ));
            };
            if new.types.model != old.types.model || (old.types.is_on_disk && !new.types.is_on_disk) {
                return Err(format!(
                    "no reshape can change the model of `{service}`, or move it into memory"
                ));
            }
            if new.count > old.count && !new.has_keys {
                return Err(format!(
                    "more groups of `{service}` need keys: declare them with `Workload::groups`"
                ));
            }
            converts_any |= old.is_converted_to(new);
        }
        match next.families.iter().find(|new| self.family(&new.name).is_none()) {
            Some(new) => Err(format!("`reshaped_to` cannot add the groups {:?}", new.name)),
            None if converts_any => Ok(()),
            None => Err("`reshaped_to` must add groups to a service, or move one to disk".to_owned()),
        }
    }
}

impl Definition {
    /// The workload after a reshape, or the reason why it can have none. No node of it runs the previous release.
    pub fn reshaped(&self) -> Result<Definition, String> {
        if self.current.families.iter().any(Family::is_job) {
            return Err("the simulator cannot follow a job through a reshape".to_owned());
        }
        let next = self.successor.as_deref().unwrap_or(self).clone();
        let mut next = Definition { previous: Release::default(), incidents: self.incidents.clone(), ..next };
        if self.successor.is_some() {
            return Ok(next);
        }
        let mut objections = Vec::new();
        for family in &mut next.current.families {
            match family.doubled() {
                Ok(doubled) => *family = doubled,
                Err(reason) => objections.push(format!("`{}` cannot be split: {reason}", family.types.name)),
            }
        }
        if objections.len() < next.current.families.len() { Ok(next) } else { Err(objections.join("; ")) }
    }
}

impl Replica {
    /// The group `number` of `family`, as a reshape makes it from this replica.
    pub(super) fn child(&self, family: &Arc<Family>, number: u32) -> Result<Replica, Finding> {
        let keys = self.family.keys_in(family, number);
        let saved = self.save()?;
        let mut converted = Replica::new(family, &family.group(number))?;
        catch(|| converted.detached.inherit(&saved, keys.as_ref())).map_err(|reason| {
            let verb = if keys.is_some() { "split" } else { "convert" };
            Finding::new(Kind::Panic, format!("A reshape cannot {verb} {}.", label(&self.group))).with(reason)
        })?;
        converted.keys = keys;
        // The new nodes get only what a snapshot has.
        converted.restarted_with(&converted.save()?)
    }

    /// Checks that a group which moves to disk as a whole keeps its timer, and answers as before.
    fn check_move(&mut self, moved: &mut Replica) -> Result<(), Finding> {
        let headline = format!(
            "A move to disk (+) changes {} after record {}:",
            label(&self.group),
            self.detached.place().index
        );
        let advice = "`import_snapshot` must take over all that the snapshot has, with its timers.";
        let is_near = |(old, new): (u64, u64)| u128::from(old.abs_diff(new)) <= ROUNDING_MAX.as_nanos();
        let timers = (self.next_wake()?, moved.next_wake()?);
        if timers.0 != timers.1 && !timers.0.zip(timers.1).is_some_and(is_near) {
            let finding = different_timers(self, timers.0, timers.1);
            return Err(Finding { kind: Kind::Migration, headline, ..finding }.advise(advice));
        }

        // The two services may have other types. Then the same random numbers give other queries, which prove nothing.
        let knowledge =
            Knowledge { time_ns: self.detached.place().time_ns, version: self.version(), earlier: &[] };
        for number in 0..QUERIES {
            let draw = |replica: &Replica| replica.family.draw_query(knowledge, &mut Rng::new(number, 0));
            let Some((query, new_query)) = draw(self)?.zip(draw(moved)?) else { break };
            let shown = Types::show(self.family.types.query, &query);
            let [before, again] = [(); 2].map(|()| self.answer(&query).map(|answer| answer.unordered()));
            let Some(before) = before.ok().filter(|before| again.is_ok_and(|again| again == *before)) else {
                continue;
            };
            if shown == Types::show(moved.family.types.query, &new_query) {
                compare_values(headline.clone(), "answer", &before, &moved.answer(&new_query)?.unordered())
                    .map_err(|finding| {
                    Finding { kind: Kind::Migration, ..finding }
                        .with(format!("query: {shown}"))
                        .advise(advice)
                })?;
            }
        }
        Ok(())
    }
}

impl Judge {
    pub(super) fn reshape(&mut self, family: &Arc<Family>, number: u32) -> Result<(), Finding> {
        self.compare()?;
        // An invariant is written for the type of one service.
        if family.types.id != self.family().types.id {
            self.invariants = family.invariants.iter().map(|make| make()).collect();
        }
        let mut child = self.reference.child(family, number)?;
        // The reshape may also bring a new version, which may answer differently.
        if child.keys.is_none() && child.version() == self.reference.version() {
            self.reference.check_move(&mut child)?;
        }
        self.reference = child;
        self.twin = self.twin.child(family, number)?;
        self.old = None;
        self.stale = None;
        self.dismiss_waiters();
        if self.reference.keys.is_some_and(|keys| !keys.keeps_the_rest()) {
            self.hidden_records = self.log().len();
        }
        states::compare(&self.reference, &self.twin)?;
        self.watch_timers(false)
    }

    /// The records that invariants see. After a split, only one of the new groups shows the old group's records, so all groups together
    /// show each record once.
    pub(super) fn shown_log(&self) -> &[Logged] {
        &self.log()[self.hidden_records..]
    }
}
