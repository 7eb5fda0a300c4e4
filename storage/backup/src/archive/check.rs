//! Finds out which points of a timeline can be restored.
//!
//! The points of one plan differ only in how many entries they take. So if a point restores, the earlier ones of its plan do, too.

use std::io;

use futures_util::{StreamExt, stream};

use super::fetch::IfLost;
use super::layout::POINTS;
use super::shelf::{REQUESTS_AT_ONCE, is_loss};
use crate::{Error, Folder, RestorePoint, Timeline, group_files};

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
}

impl Timeline {
    /// Fetches the data of all points into `scratch`, and verifies it as an import would. Changes nothing in the archive.
    ///
    /// # Errors
    /// Fails if the place or the scratch folder does. A missing or damaged object is a result.
    pub async fn check(&self, scratch: &Folder) -> Result<Vec<Checked>, Error> {
        let plan_of = |number: u64| async move {
            (number, self.shelf.point(number).await.ok().map(|point| point.plan))
        };
        let reading = stream::iter(self.numbers.clone()).map(plan_of).buffered(REQUESTS_AT_ONCE);
        let plans: Vec<(u64, Option<String>)> = reading.collect().await;
        let mut results: Vec<Checked> = Vec::new();
        for run in plans
            .chunk_by(|before, after| before.0 + 1 == after.0 && before.1.is_some() && before.1 == after.1)
        {
            let numbers: Vec<u64> = run.iter().map(|(number, _)| *number).collect();
            if let Some(first) =
                results.last().map(|before| before.last + 1).filter(|first| *first < numbers[0])
            {
                let last = numbers[0] - 1;
                let problem = Some(match first == last {
                    true => format!("the restore point {first} of {} is missing", self.shelf),
                    false => format!("the restore points {first} to {last} of {} are missing", self.shelf),
                });
                results.push(Checked { first, last, problem });
            }
            let (sound, problem) = self.count_sound(&numbers, scratch).await?;
            push(&mut results, &numbers[..sound], None);
            push(&mut results, &numbers[sound..], problem);
        }
        scratch.emptied(SCRATCH)?;
        // Points that have expired during the check are no loss.
        let oldest = self.shelf.numbers(POINTS).await?.first().copied().unwrap_or(0);
        results.retain(|checked| checked.last >= oldest);
        results.iter_mut().for_each(|checked| checked.first = checked.first.max(oldest));
        Ok(results)
    }

    /// How many points of one plan restore, and what is wrong with the next one.
    async fn count_sound(&self, numbers: &[u64], scratch: &Folder) -> io::Result<(usize, Option<String>)> {
        let mut unknown = 0..numbers.len();
        let mut first_problem = None;
        let mut probe = numbers.len() - 1;
        while !unknown.is_empty() {
            match self.problem_of(numbers[probe], scratch).await? {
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

    async fn problem_of(&self, number: u64, scratch: &Folder) -> io::Result<Option<String>> {
        let folder = scratch.emptied(SCRATCH)?;
        let fetching =
            async { RestorePoint::read(&self.shelf, number).await?.write_files(&folder, IfLost::Fail).await };
        match fetching.await {
            Ok(snapshots) => {
                Ok(group_files::verify(&folder, snapshots).await.err().map(|error| error.to_string()))
            }
            Err(error) if is_loss(&error) => Ok(Some(error.to_string())),
            Err(error) => Err(error),
        }
    }
}

fn push(results: &mut Vec<Checked>, numbers: &[u64], problem: Option<String>) {
    let (Some(&first), Some(&last)) = (numbers.first(), numbers.last()) else { return };
    match results.last_mut() {
        Some(before) if before.problem == problem => before.last = last,
        _ => results.push(Checked { first, last, problem }),
    }
}
