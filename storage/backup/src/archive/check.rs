//! Finds out which points of a timeline can be restored.
//!
//! The points of one plan differ only in how many entries they take. So if a point restores, the earlier ones of its plan do, too.

use std::io;

use futures_util::{StreamExt, stream};

use super::fetch::IfLost;
use super::late_skips::LateSkips;
use super::layout::{POINTS, Point};
use super::shelf::REQUESTS_AT_ONCE;
use super::times::Stamp;
use crate::{Error, Folder, Timeline, clock, group_files, is_loss};

const SCRATCH: &str = "check";

/// Points that follow each other, and have the same result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked {
    /// The number of the first one.
    pub first: u64,
    /// The number of the last one.
    pub last: u64,
    /// Why they cannot be restored, as a sentence.
    pub problem: Option<String>,
    /// Why some of them may not be what an operator expects, although they can be restored. Each is a sentence.
    pub doubts: Vec<String>,
}

impl Timeline {
    /// Fetches the data of all points into `scratch`, and verifies it as an import would. Changes nothing in the archive.
    ///
    /// # Errors
    /// Fails if the place or the scratch folder does. A missing or damaged object is a result.
    pub async fn check(&self, scratch: &Folder) -> Result<Vec<Checked>, Error> {
        let read = |number: u64| async move {
            let (plan, time) =
                self.shelf.point(number).await.ok().map(|point| (point.plan, point.time)).unzip();
            let shown = time.map(|time| self.wall_times.shown(Stamp { number, time }));
            ((number, plan), (number, shown))
        };
        let reading = stream::iter(self.numbers.clone()).map(read).buffered(REQUESTS_AT_ONCE);
        let (plans, times): (Vec<_>, Vec<_>) = reading.unzip().await;
        let runs = plans
            .chunk_by(|before, after| before.0 + 1 == after.0 && before.1.is_some() && before.1 == after.1);
        // The newest points come first, because they know of the skips that the older ones lack.
        let mut results: Vec<Checked> = Vec::new();
        let mut skips = LateSkips::default();
        for run in runs.rev() {
            let numbers: Vec<u64> = run.iter().map(|(number, _)| *number).collect();
            let first = numbers[numbers.len() - 1] + 1;
            if let Some(last) = results.last().map(|after| after.first - 1).filter(|last| first <= *last) {
                let verb = if first == last { "is" } else { "are" };
                let problem = Some(format!("{} of {} {verb} missing", points(first, last), self.shelf));
                results.push(Checked { first, last, problem, doubts: Vec::new() });
            }
            skips.found.clear();
            let (sound, problem) = self.count_sound(&numbers, scratch, &mut skips).await?;
            let doubts = self.undone_records(&numbers[..sound], &skips).await?;
            push_earlier(&mut results, &numbers[sound..], problem, Vec::new());
            push_earlier(&mut results, &numbers[..sound], None, doubts);
        }
        results.reverse();
        for (first, last) in ahead_of_their_time(&times) {
            if let Some(checked) = results.iter_mut().find(|checked| checked.last >= last) {
                let points = points(first, last);
                checked.doubts.push(format!(
                    "a clock was ahead for {points}, so `import --until` may need an exact time"
                ));
            }
        }
        scratch.emptied(SCRATCH)?;
        // Points that have expired during the check are no loss.
        let oldest = self.shelf.numbers(POINTS).await?.first().copied().unwrap_or(0);
        results.retain(|checked| checked.last >= oldest);
        results.iter_mut().for_each(|checked| checked.first = checked.first.max(oldest));
        Ok(results)
    }

    /// Says which of these points of one plan have a record that was skipped later.
    async fn undone_records(&self, numbers: &[u64], skips: &LateSkips) -> io::Result<Vec<String>> {
        let mut doubts = Vec::new();
        let Some(&last) = numbers.last().filter(|_| !skips.found.is_empty()) else { return Ok(doubts) };
        let (_, plan) = self.shelf.point_and_plan(last).await?;
        for (position, (group, track)) in plan.tracks.iter().enumerate() {
            let Some(&index) = skips.found.get(group) else { continue };
            let lacks_it = |point: &Point| point.ends.get(position).is_none_or(|end| end.index < index);
            if let (_, Some(first)) = self.shelf.bisect(numbers, lacks_it).await? {
                doubts.push(format!(
                    "record {index} of group {} takes effect in {}, but the cluster has skipped it since: choose an earlier or \
                     a later point",
                    track.label,
                    points(first, last)
                ));
            }
        }
        Ok(doubts)
    }

    /// How many points of one plan restore, and what is wrong with the next one.
    async fn count_sound(
        &self,
        numbers: &[u64],
        scratch: &Folder,
        skips: &mut LateSkips,
    ) -> io::Result<(usize, Option<String>)> {
        let mut unknown = 0..numbers.len();
        let mut first_problem = None;
        let mut probe = numbers.len() - 1;
        while !unknown.is_empty() {
            match self.problem_of(numbers[probe], scratch, skips).await? {
                None => unknown.start = probe + 1,
                problem => {
                    unknown.end = probe;
                    first_problem = problem;
                }
            }
            probe = unknown.start.midpoint(unknown.end);
        }
        Ok((unknown.start, first_problem))
    }

    async fn problem_of(
        &self,
        number: u64,
        scratch: &Folder,
        skips: &mut LateSkips,
    ) -> io::Result<Option<String>> {
        let folder = scratch.emptied(SCRATCH)?;
        let restoring = async {
            let point = self.point(number).await?;
            group_files::verify(&folder, point.write_files(&folder, IfLost::Fail, skips).await?).await
        };
        match restoring.await {
            Ok(()) => Ok(None),
            Err(error) if is_loss(&error) => Ok(Some(error.to_string())),
            Err(error) => Err(error),
        }
    }
}

/// The ranges of points whose times lie far after that of a later point, or in the future. `times` has the number and the time of each.
fn ahead_of_their_time(times: &[(u64, Option<u64>)]) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    let mut latest = clock::latest_possible();
    for (number, time) in times.iter().rev().filter_map(|(number, time)| Some((*number, (*time)?))) {
        match ranges.last_mut() {
            _ if time <= latest => {
                latest = latest.min(time.saturating_add(clock::nanos(clock::CLOCKS_APART_MAX)))
            }
            Some((first, _)) if *first == number + 1 => *first = number,
            _ => ranges.push((number, number)),
        }
    }
    ranges
}

fn points(first: u64, last: u64) -> String {
    match first == last {
        true => format!("the restore point {first}"),
        false => format!("the restore points {first} to {last}"),
    }
}

fn push_earlier(results: &mut Vec<Checked>, numbers: &[u64], problem: Option<String>, doubts: Vec<String>) {
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return };
    match results.last_mut() {
        Some(after) if after.problem == problem => {
            after.first = first;
            after.doubts.extend(doubts);
        }
        _ => results.push(Checked { first, last, problem, doubts }),
    }
}
