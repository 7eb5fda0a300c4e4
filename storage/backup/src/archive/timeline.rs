//! Lists the timelines of an archive, and chooses a restore point.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use lovebird_core::planted::{self, Bug};

use super::layout::{POINTS, Point, WALL_TIMES, is_timeline};
use super::shelf::Shelf;
use super::times::{Search, Stamp};
use super::wall_times::WallTimes;
use crate::{Error, Place, RestorePoint, clock, is_loss, rfc3339};

/// The restore points of one cluster. It has at least one.
#[derive(Clone)]
pub struct Timeline {
    pub(super) shelf: Shelf,
    pub(super) numbers: Vec<u64>,
    pub(super) wall_times: WallTimes,
}

/// How far a restore goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// To the last point.
    Last,
    /// To the last point at or before this time.
    Time(SystemTime),
    /// To the record with this log index. The place must have only one timeline, and its cluster only one group.
    Index(u64),
}

pub(super) async fn shelves(place: Arc<dyn Place>) -> io::Result<Vec<Shelf>> {
    let mut names = Shelf { place: place.clone(), name: String::new() }.list("").await?;
    if names.iter().any(|name| name == POINTS) {
        names = vec![String::new()];
    } else {
        names.retain(|name| is_timeline(name));
    }
    Ok(names.into_iter().map(|name| Shelf { place: place.clone(), name }).collect())
}

/// The time of the newest point of any cluster, even if a restore would refuse to choose between them. Lists no old points.
pub async fn newest_time(place: Arc<dyn Place>) -> Result<Option<SystemTime>, Error> {
    let mut newest = None;
    for shelf in shelves(place).await? {
        let Some(number) = shelf.last_point().await? else { continue };
        let wall_times = WallTimes::from_names(&shelf.list_from(WALL_TIMES, number).await?);
        let last = RestorePoint::read(&shelf, &wall_times, number).await;
        newest = newest.max(last.ok().map(|point| point.time()));
    }
    Ok(newest)
}

/// The timelines in a place, which may also be the folder of a single one. Empty if the place is no archive.
pub async fn timelines(place: Arc<dyn Place>) -> Result<Vec<Timeline>, Error> {
    let mut timelines = Vec::new();
    for shelf in shelves(place).await? {
        let numbers = shelf.numbers(POINTS).await?;
        if !numbers.is_empty() {
            let wall_times = WallTimes::from_names(&shelf.list(WALL_TIMES).await?);
            timelines.push(Timeline { shelf, numbers, wall_times });
        }
    }
    Ok(timelines)
}

/// Chooses a restore point. If clusters have followed each other, it belongs to the one that was archived at that time.
///
/// # Errors
/// [`Error::Refused`] if there is no such point, if it may have expired or been lost, or if several clusters were archived side by side
/// or are unrelated. Also if a wrong clock leaves several points for the time.
pub async fn find(place: Arc<dyn Place>, until: Until) -> Result<RestorePoint, Error> {
    let time = if let Until::Time(time) = until { clock::unix_nanos(time) } else { u64::MAX };
    let mut candidates = Vec::new();
    // The timelines whose points all lie after that time.
    let mut later = Vec::new();
    for timeline in timelines(place.clone()).await? {
        let Some(first) = timeline.first().await? else { continue };
        let search = Search::run(&timeline.shelf, &timeline.numbers, time).await?;
        match timeline.by_wall_clocks(&search, time).await? {
            Some(best) => {
                candidates.push(Candidate { time: timeline.shown(best), timeline, first, best, search })
            }
            None => later.push((timeline.shown(first), timeline)),
        }
    }
    later.sort_by_key(|(began, _)| *began);
    candidates.sort_by_key(|candidate| candidate.time);
    let Some(chosen) = candidates.pop() else {
        return Err(Error::Refused(match later.first() {
            Some((first, _)) => {
                format!("{place} has no restore point that early: its first is from {}", rfc3339(*first))
            }
            None => format!("{place} has no restore point"),
        }));
    };
    if let Some(other) = candidates.iter().find(|other| !chosen.succeeds(other)) {
        return Err(Error::Refused(format!(
            "several clusters were archived side by side, or the clocks leave their order open: name {} (with a point from {}) or {} (from {}) as the place",
            chosen.timeline.shelf,
            rfc3339(chosen.time),
            other.timeline.shelf,
            rfc3339(other.time)
        )));
    }
    if let Some(other) = candidates.iter().rfind(|other| other.timeline.key() != chosen.timeline.key())
        && !planted::is(Bug::TrustClusterName)
    {
        return Err(Error::Refused(format!(
            "the newer cluster may have begun empty, because it was not restored from the archive of the older one: name {} \
             (the older, with a point from {}) or {} (the newer, from {}) as the place",
            other.timeline.shelf,
            rfc3339(other.time),
            chosen.timeline.shelf,
            rfc3339(chosen.time)
        )));
    }
    // Only the newest timeline loses its old points. A time among those must not lead to the end of the cluster before it.
    let successor =
        later.iter().find(|(_, timeline)| timeline.cluster_name() == chosen.timeline.cluster_name());
    if let Some((began, successor)) = successor
        && successor.has_lost_first_points()
        && chosen.timeline.numbers.last() == Some(&chosen.best.number)
        && clock::unix_nanos(chosen.time) < time
    {
        return Err(Error::Refused(format!(
            "the restore points of {} before {} have expired: give a later time. To go back to the cluster before it, as it was \
             at {}, name {} as the place",
            successor.shelf,
            rfc3339(*began),
            rfc3339(chosen.time),
            chosen.timeline.shelf
        )));
    }
    if let (Until::Index(_), Some(earlier)) = (until, candidates.last()) {
        return Err(Error::Refused(format!(
            "each restore gives the log indexes other records: name the newest cluster's folder {} as the place, or an \
             earlier one such as {}",
            chosen.timeline.shelf, earlier.timeline.shelf
        )));
    }
    if matches!(until, Until::Time(_)) && clock::unix_nanos(chosen.time) != time {
        chosen.check_clocks(&candidates)?;
    }
    let Candidate { timeline, best: Stamp { number, .. }, .. } = chosen;
    let point = match until {
        Until::Time(_) => timeline.at_time(time, number).await,
        // An operator must choose an earlier point knowingly. So a damaged last point is an error.
        Until::Last => Ok(timeline.point(timeline.numbers.last().copied().unwrap_or(number)).await?),
        Until::Index(index) => timeline.at_index(index, &timeline.shelf.point(number).await?).await,
    }?;
    let earlier_timelines = candidates.iter().map(|earlier| earlier.timeline.name().to_owned()).collect();
    Ok(RestorePoint { earlier_timelines, ..point })
}

/// The best point of one timeline.
struct Candidate {
    timeline: Timeline,
    first: Stamp,
    best: Stamp,
    /// The time of `best` by the wall clocks.
    time: SystemTime,
    search: Search,
}

impl Candidate {
    fn succeeds(&self, earlier: &Candidate) -> bool {
        // A noted time is too early if the wall clocks were behind, instead of log time being ahead. So log time must not contradict.
        let is_noted = clock::unix_nanos(earlier.time) != earlier.best.time;
        self.timeline.shown(self.first) > earlier.time
            && (!is_noted || self.first.time > earlier.first.time)
            && self.timeline.cluster_name() == earlier.timeline.cluster_name()
    }

    /// Fails if an operator may mean another point, of this timeline or of an `earlier` one.
    fn check_clocks(&self, earlier: &[Candidate]) -> Result<(), Error> {
        let timeline = &self.timeline;
        let Some(by_log_time) = self.search.best() else {
            let other = earlier.iter().rev().find_map(|Candidate { timeline, search, .. }| {
                let time = rfc3339(timeline.shown(search.best()?));
                Some(format!(", and by log time {time} in {}", timeline.shelf))
            });
            return Err(Error::Refused(format!(
                "log time was ahead of the wall clocks. By the wall clocks, the restore point is {} in {}{}: give the exact time \
                 of a point",
                rfc3339(self.time),
                timeline.shelf,
                other.unwrap_or_default()
            )));
        };
        let limit = timeline.wall_times.limit_for(by_log_time.number + 1, clock::latest_possible());
        let mut points = self.search.rivals(limit);
        points.extend([by_log_time, self.best]);
        if points.len() == 1 {
            return Ok(());
        }
        let describe = |point: &Stamp| {
            let hint = match (*point == self.best, *point == by_log_time) {
                (true, false) => ", the right one by the wall clocks",
                (false, true) => ", the right one by log time",
                _ => "",
            };
            format!("{} (point {}{hint})", rfc3339(timeline.shown(*point)), point.number)
        };
        Err(Error::Refused(format!(
            "a clock was wrong, so several restore points of {} may belong to that time. Give the exact time of one. \
             They were made in this order: {}",
            timeline.shelf,
            Vec::from_iter(points.iter().map(describe)).join(", ")
        )))
    }
}

impl Timeline {
    /// The name of its folder. Empty if the place is that folder.
    pub fn name(&self) -> &str {
        &self.shelf.name
    }

    /// The numbers of its points, oldest first.
    pub fn numbers(&self) -> &[u64] {
        &self.numbers
    }

    /// Leaves out the points that a restore to `time` or later cannot need. The last point always stays.
    pub async fn since(mut self, time: SystemTime) -> Result<Timeline, Error> {
        let time = clock::unix_nanos(time);
        let search = Search::run(&self.shelf, &self.numbers, time).await?;
        // Unless the time names a point, it may be a log time, which leads to an earlier one.
        let named =
            self.by_wall_clocks(&search, time).await?.filter(|point| self.wall_times.shown(*point) == time);
        let before = named.or(search.best()).map(|point| point.number);
        self.numbers.retain(|number| Some(*number) >= before);
        Ok(self)
    }

    /// Reads the description of a point. [`is_loss`] tells damage from a failure to read.
    pub async fn point(&self, number: u64) -> io::Result<RestorePoint> {
        RestorePoint::read(&self.shelf, &self.wall_times, number).await
    }

    fn cluster_name(&self) -> Option<&str> {
        self.name().split('-').next()
    }

    /// A cluster draws its key when it is formed. A rescue keeps it, and so does a restore from an archive or a backup folder.
    fn key(&self) -> Option<&str> {
        self.name().rsplit('-').next()
    }

    fn has_lost_first_points(&self) -> bool {
        self.numbers.first() != Some(&1)
    }

    /// The first point that can be read.
    async fn first(&self) -> Result<Option<Stamp>, Error> {
        let (_, first) = self.shelf.bisect(&self.numbers, |_| false).await?;
        let Some(first) = first.or(self.numbers.first().copied()) else { return Ok(None) };
        match self.shelf.point(first).await {
            Err(error) if is_loss(&error) => Err(Error::Refused(format!(
                "{error}. No point of {} can be read: to restore another cluster, name its folder as the place",
                self.shelf
            ))),
            point => Ok(Some(Stamp { number: first, time: point?.time })),
        }
    }

    fn shown(&self, point: Stamp) -> SystemTime {
        clock::system_time(self.wall_times.shown(point))
    }

    /// The point that has exactly this time by the wall clocks, or else the last one before it. `search` is for the same time.
    async fn by_wall_clocks(&self, search: &Search, time: u64) -> io::Result<Option<Stamp>> {
        let noted = self.wall_times.at(&self.shelf, &self.numbers, time).await?;
        let points = noted.into_iter().chain(search.best());
        Ok(points.max_by_key(|point| (self.wall_times.shown(*point) == time, point.number)))
    }

    /// `number` is the last readable point at or before `time`. A lost point after it may have been the right one.
    async fn at_time(&self, time: u64, number: u64) -> Result<RestorePoint, Error> {
        let point = self.point(number).await?;
        let is_named = time == clock::unix_nanos(point.time());
        if is_named || self.numbers.last() == Some(&number) {
            return Ok(point);
        }
        match self.shelf.point(number + 1).await {
            Err(error) if is_loss(&error) => Err(Error::Refused(format!(
                "the restore point for that time may be lost: {error}. To restore the one before it, give its own time, {}. \
                 `lovebird backups --check` lists the points that are whole",
                rfc3339(point.time())
            ))),
            next => Ok(next.map(|_| point)?),
        }
    }

    async fn at_index(&self, index: u64, last: &Point) -> Result<RestorePoint, Error> {
        let refuse =
            |reason: String| Err(Error::Refused(format!("cannot restore to log index {index}: {reason}")));
        let [last] = last.ends[..] else {
            return refuse(
                "the cluster has several groups, each with its own log indexes. Give a time".to_owned(),
            );
        };
        let ends_before = |point: &Point| point.ends.first().is_none_or(|end| end.index < index);
        let (before, Some(after)) = self.shelf.bisect(&self.numbers, ends_before).await? else {
            return refuse(format!("{} ends with log index {}", self.shelf, last.index));
        };
        let mut point = RestorePoint { last_index: Some(index), ..self.point(after).await? };
        let state_index = point.plan.tracks.get(&0).map_or(0, |track| track.state.end.index);
        if state_index > index {
            // A state cannot go back. But the entries of this point also continue the state of the one before it.
            let Some(before) = before else {
                return refuse(format!("{} begins with log index {state_index}", self.shelf));
            };
            point.plan = self.point(before).await?.plan;
        }
        Ok(point)
    }
}
