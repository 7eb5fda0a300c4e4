//! Lists the timelines of an archive, and chooses a restore point.

use std::io;
use std::sync::Arc;
use std::time::SystemTime;

use super::layout::{POINTS, Point, is_timeline};
use super::shelf::Shelf;
use super::times::{Search, Stamp};
use crate::{Error, Place, RestorePoint, clock, is_loss, rfc3339};

/// The restore points of one cluster. It has at least one.
#[derive(Clone)]
pub struct Timeline {
    pub(super) shelf: Shelf,
    pub(super) numbers: Vec<u64>,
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

/// The timelines in a place, which may also be the folder of a single one. Empty if the place is no archive.
pub async fn timelines(place: Arc<dyn Place>) -> Result<Vec<Timeline>, Error> {
    let mut names = Shelf { place: place.clone(), name: String::new() }.list("").await?;
    if names.iter().any(|name| name == POINTS) {
        names = vec![String::new()];
    } else {
        names.retain(|name| is_timeline(name));
    }
    let mut timelines = Vec::new();
    for name in names {
        let shelf = Shelf { place: place.clone(), name };
        let numbers = shelf.numbers(POINTS).await?;
        if !numbers.is_empty() {
            timelines.push(Timeline { shelf, numbers });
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
    // Those of their points that were made by then all the same, because log time was ahead.
    let mut by_wall_clocks = Vec::new();
    for timeline in timelines(place.clone()).await? {
        let Some(began) = timeline.began().await? else { continue };
        let search = Search::run(&timeline.shelf, &timeline.numbers, time).await?;
        if let Some(Stamp { number, time }) = search.best() {
            candidates.push(Candidate { timeline, began, number, time: clock::system_time(time), search });
        } else {
            if let Some(point) = search.by_wall_clocks(&timeline.shelf, &timeline.numbers).await? {
                by_wall_clocks.push(format!(
                    "{} in {}",
                    rfc3339(clock::system_time(point.time)),
                    timeline.shelf
                ));
            }
            later.push((began, timeline));
        }
    }
    later.sort_by_key(|(began, _)| *began);
    candidates.sort_by_key(|candidate| candidate.time);
    let is_exact = candidates.last().is_some_and(|last| clock::unix_nanos(last.time) == time);
    if !by_wall_clocks.is_empty() && !is_exact {
        let by_log_time = candidates
            .last()
            .map(|last| format!(", and by log time {} in {}", rfc3339(last.time), last.timeline.shelf));
        return Err(Error::Refused(format!(
            "log time was ahead of the wall clocks. By the wall clocks, the restore point is {}{}: give the exact time of a point, \
             and name its folder as the place",
            by_wall_clocks.join(" or "),
            by_log_time.unwrap_or_default()
        )));
    }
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
            "several clusters were archived side by side: name {} (with a point from {}) or {} (from {}) as the place",
            chosen.timeline.shelf,
            rfc3339(chosen.time),
            other.timeline.shelf,
            rfc3339(other.time)
        )));
    }
    if let Some(other) = candidates.iter().rfind(|other| other.timeline.key() != chosen.timeline.key()) {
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
        && chosen.timeline.numbers.last() == Some(&chosen.number)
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
    let Candidate { timeline, number, search, .. } = chosen;
    let point = match until {
        Until::Time(_) => {
            timeline.check_clocks(&search).await?;
            timeline.at_time(time, number).await
        }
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
    began: SystemTime,
    number: u64,
    time: SystemTime,
    search: Search,
}

impl Candidate {
    fn succeeds(&self, earlier: &Candidate) -> bool {
        self.began > earlier.time && self.timeline.cluster_name() == earlier.timeline.cluster_name()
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
        let before = Search::run(&self.shelf, &self.numbers, time).await?.best().map(|point| point.number);
        self.numbers.retain(|number| Some(*number) >= before);
        Ok(self)
    }

    /// Reads the description of a point. [`is_loss`] tells damage from a failure to read.
    pub async fn point(&self, number: u64) -> io::Result<RestorePoint> {
        RestorePoint::read(&self.shelf, number).await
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

    /// The time of the first point that can be read.
    async fn began(&self) -> Result<Option<SystemTime>, Error> {
        let (_, first) = self.shelf.bisect(&self.numbers, |_| false).await?;
        let Some(first) = first.or(self.numbers.first().copied()) else { return Ok(None) };
        match self.shelf.point(first).await {
            Err(error) if is_loss(&error) => Err(Error::Refused(format!(
                "{error}. No point of {} can be read: to restore another cluster, name its folder as the place",
                self.shelf
            ))),
            point => Ok(Some(clock::system_time(point?.time))),
        }
    }

    async fn check_clocks(&self, search: &Search) -> Result<(), Error> {
        let mut candidates = search.rivals(clock::latest_possible());
        let by_wall_clocks = search.by_wall_clocks(&self.shelf, &self.numbers).await?;
        candidates.extend(by_wall_clocks);
        if candidates.is_empty() {
            return Ok(());
        }
        candidates.extend(search.best());
        let describe = |point: &Stamp| {
            let hint = if Some(*point) == by_wall_clocks { ", the right one by the wall clocks" } else { "" };
            format!("{} (point {}{hint})", rfc3339(clock::system_time(point.time)), point.number)
        };
        Err(Error::Refused(format!(
            "a clock was wrong, so several restore points of {} may belong to that time. Give the exact time of one. \
             They were made in this order: {}",
            self.shelf,
            Vec::from_iter(candidates.iter().map(describe)).join(", ")
        )))
    }

    /// `number` is the last readable point at or before `time`. A lost point after it may have been the right one.
    async fn at_time(&self, time: u64, number: u64) -> Result<RestorePoint, Error> {
        let point = self.point(number).await?;
        let is_named = time == point.point.time;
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
