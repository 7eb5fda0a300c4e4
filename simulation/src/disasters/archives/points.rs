//! Judges the points of an archive, and chooses one to restore.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird_backup::{Place, RestorePoint, Until, find, timelines};
use lovebird_core::format::identity::GroupId;

use super::archiver::Archiver;
use super::oracle::{Ends, Oracle};
use crate::cluster::groups::NAME;
use crate::disasters::Broken;
use crate::disasters::backup::empty_folder;
use crate::disasters::world::StoryWorld;
use crate::plan::{FIRST_NAMED_GROUP, Rng};

/// The times of points are whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

/// The oracles of the clusters that have ended, by the names of their timelines.
#[derive(Default)]
pub(super) struct Past(BTreeMap<String, Oracle>);

impl Past {
    /// Fails until the last point belongs to the present cluster, and has all that it had written at `time`.
    pub(super) async fn check_caught_up(
        &self,
        place: Arc<dyn Place>,
        present: Oracle,
        time: SystemTime,
    ) -> Result<(), Broken> {
        let last = find(place, Until::Last).await?;
        if self.0.contains_key(last.timeline()) || !present.is_complete(&ends_of(&last), time) {
            return Err(format!("the archive still ends with {}", describe(&last)).into());
        }
        Ok(())
    }

    /// Adds the cluster that has just ended, and checks the whole archive. Returns all its points.
    pub(super) async fn add(
        &mut self,
        place: Arc<dyn Place>,
        ended: Oracle,
    ) -> Result<Vec<RestorePoint>, Broken> {
        let mut ended = Some(ended);
        let mut points = Vec::new();
        for timeline in timelines(place).await? {
            let name = timeline.name();
            if !self.0.contains_key(name) {
                self.0.insert(name.to_owned(), ended.take().ok_or("one cluster has two timelines")?);
            }
            for number in timeline.numbers() {
                let point = timeline.point(*number).await?;
                self.check(&point).map_err(|wrong| format!("{} is wrong: {wrong}", describe(&point)))?;
                points.push(point);
            }
            for checked in timeline.check(&empty_folder()?.1).await? {
                if let Some(problem) = checked.problem {
                    return Err(
                        format!("point {} of {name} cannot be restored: {problem}", checked.last).into()
                    );
                }
            }
        }
        Ok(points)
    }

    fn check(&self, point: &RestorePoint) -> Result<(), Broken> {
        if !point.lost().is_empty() {
            return Err(format!("it has lost {:?}", point.lost()).into());
        }
        self.0[point.timeline()].check_instant(&ends_of(point), point.time() + ROUNDING)
    }

    /// Finds one of `points` as an operator would. Returns it, and the oracle of a cluster that begins there.
    pub(super) async fn choose(
        &self,
        world: &StoryWorld,
        archiver: &Archiver<'_>,
        points: &[RestorePoint],
        rng: &mut Rng,
    ) -> Result<(RestorePoint, Oracle), Broken> {
        let latest = points.iter().max_by_key(|point| point.time()).ok_or("the archive has no point")?;
        // After a wrong clock, the last point need not have the latest time.
        let last = points.iter().rfind(|point| point.timeline() == latest.timeline()).unwrap_or(latest);
        // Only a point of the last cluster gives the restore of a restore.
        let may_be_older = rng.once_in(4);
        let candidates: Vec<_> =
            points.iter().filter(|it| may_be_older || it.timeline() == last.timeline()).collect();
        let drawn = *rng.one_of(&candidates);
        // Several points may have one time, and a search finds the last of them.
        let wanted = points.iter().rfind(|point| point.time() == drawn.time()).unwrap_or(drawn);
        let (kind, until, ends) = match rng.below(4) {
            0 => ("restores to the last point", Until::Last, ends_of(last)),
            1 | 2 if world.named_groups == 0 && !may_be_older => {
                let index = rng.between(ends_of(wanted)[&0], ends_of(last)[&0] + 1);
                ("restores to an index", Until::Index(index), Ends::from([(0, index)]))
            }
            _ => ("restores to a time", Until::Time(wanted.time()), ends_of(wanted)),
        };
        world.journal.record(kind, format!("{until:?} with {ends:?}"));
        // A log index has a meaning only within one timeline.
        let is_index = matches!(until, Until::Index(_));
        let place =
            if is_index { archiver.durable_timeline(last.timeline()) } else { archiver.durable_archive() };
        let found = find(place, until).await?;
        if ends_of(&found) != ends {
            return Err(format!("the search for {ends:?} finds {}", describe(&found)).into());
        }
        let timeline = if is_index { last.timeline() } else { found.timeline() };
        let oracle = self.0[timeline].restored(&ends);
        Ok((found, oracle))
    }
}

fn describe(point: &RestorePoint) -> String {
    format!("point {} of {} with {:?}", point.number(), point.timeline(), point.groups())
}

fn ends_of(point: &RestorePoint) -> Ends {
    point.groups().into_iter().filter_map(|(label, index)| Some((diary_with(&label)?, index))).collect()
}

/// The group with this label, unless it is one of the library's own.
fn diary_with(label: &str) -> Option<GroupId> {
    match label.split_once('/') {
        Some((NAME, number)) => Some(FIRST_NAMED_GROUP + number.parse::<GroupId>().ok()?),
        _ => (label == "0").then_some(0),
    }
}
