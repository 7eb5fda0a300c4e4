//! Takes the replicas of a judge through a reshape that splits their group.

use std::sync::Arc;

use lovebird_core::format::identity::ClusterId;

use super::panics::catch;
use super::replica::Replica;
use super::{Definition, Family, Finding, Judge, Kind, Logged, label, states};
use crate::OwnedKeys;

impl Family {
    /// The same service, with twice as many groups.
    pub fn doubled(&self) -> Family {
        Family { count: 2 * self.count, ..self.clone() }
    }

    /// Says why no reshape is meant to split these groups. A `retain_keys` that fails is no such reason, but a mistake.
    pub fn check_split(&self) -> Result<(), String> {
        if !self.has_keys {
            return Err("it has no shards with keys, as `Workload::groups` declares them".to_owned());
        }
        if catch(|| Ok(lovebird_core::reshape::is_topic(&(self.make)(&self.group(0)))))? {
            return Err("it is a topic".to_owned());
        }
        let empty = Replica::begin(&Arc::new(self.clone()), &self.group(0), ClusterId::default());
        let child = empty.and_then(|empty| empty.child(&Arc::new(self.doubled()), 0));
        // Only the message tells the trait's own `retain_keys` from one of the service.
        match child.is_err_and(|finding| finding.to_string().contains("the service does not implement it")) {
            true => Err("it does not implement `retain_keys`".to_owned()),
            false => Ok(()),
        }
    }
}

impl Definition {
    /// The workload after a reshape that has split the groups of these names. No node of it runs the previous release.
    pub fn with_doubled(&self, names: &[String]) -> Definition {
        let mut reshaped = Definition { previous: Default::default(), ..self.clone() };
        for family in reshaped.current.families.iter_mut().filter(|family| names.contains(&family.name)) {
            *family = family.doubled();
        }
        reshaped
    }
}

impl Replica {
    /// The group `number` of `family`, as a reshape makes it from this replica.
    pub(super) fn child(&self, family: &Arc<Family>, number: u32) -> Result<Replica, Finding> {
        let keys = OwnedKeys::new(number, family.count, self.family.count);
        let saved = self.save()?;
        let mut converted = Replica::new(family, &family.group(number))?;
        catch(|| converted.detached.inherit(&saved, Some(&keys))).map_err(|reason| {
            Finding::new(Kind::Panic, format!("A reshape cannot split {}.", label(&self.group))).with(reason)
        })?;
        converted.keys = Some(keys);
        // The new nodes get only what a snapshot has.
        converted.restarted_with(&converted.save()?)
    }
}

impl Judge {
    pub(super) fn split(&mut self, number: u32) -> Result<(), Finding> {
        self.compare()?;
        let family = Arc::new(self.family().doubled());
        self.reference = self.reference.child(&family, number)?;
        self.twin = self.twin.child(&family, number)?;
        self.old = None;
        self.stale = None;
        if self.reference.keys.is_some_and(|keys| !keys.keeps_the_rest()) {
            self.hidden_records = self.log().len();
        }
        states::compare(&self.reference, &self.twin)?;
        self.watch_timers(false)
    }

    /// The records that invariants see. Only one child shows those of its parent, so all groups together show each record once.
    pub(super) fn shown_log(&self) -> &[Logged] {
        &self.log()[self.hidden_records..]
    }
}
