//! Feeds without a cluster, for `lovebird::check`. The caller hands records to a lane, and proposes what comes out.

use std::sync::Arc;

use lovebird_core::client::subscription::reader::RawRecord;

use crate::delivery::outlets::{Failure, Input};
use crate::operations::plan::Plan;
use crate::streams::jobs::offline::{JobLane, first_order};
pub use crate::streams::jobs::offline::{
    decode_answer, decode_value, encode_query, inputs_of, machine_of, new_inputs, new_inputs_on_disk,
};
use crate::{Feed, Kind, SourceId};

pub use crate::delivery::outlets::Proposals;

/// One feed, reading one group.
#[derive(Clone)]
pub struct Lane {
    pub(crate) feed: Arc<Feed>,
    pub(crate) id: SourceId,
    /// The number of the target's groups.
    pub(crate) targets: u32,
    pub(crate) job: Option<JobLane>,
}

/// The name of a feed.
pub fn name_of(feed: &Feed) -> &str {
    &feed.name
}

/// The lanes of all feeds and jobs. `count_of` returns the number of the groups of a name.
pub fn lanes(plan: &Plan, count_of: &dyn Fn(&str) -> u32) -> Vec<Lane> {
    let mut lanes = Vec::new();
    for feed in &plan.feeds {
        let definition = &feed.definition;
        for number in (0..count_of(&definition.source)).filter(|number| definition.reads(*number)) {
            lanes.push(Lane {
                feed: feed.clone(),
                id: SourceId::new(&feed.name, number),
                targets: definition.names().nth(1).map_or(0, count_of),
                job: JobLane::of(feed),
            });
        }
    }
    lanes
}

/// The command with which each group of `name` begins, if that is a version of a job. The lowest version is live.
pub fn first_command(lanes: &[Lane], name: &str) -> Option<Vec<u8>> {
    let inputs: Vec<&Lane> = inputs_of_job(lanes, name).collect();
    let id = inputs.first()?.job.as_ref()?.version();
    let mut versions = lanes.iter().filter_map(|lane| lane.job.as_ref()).map(JobLane::version);
    let is_live = !versions.any(|other| other.job == id.job && other.number < id.number);
    Some(first_order(inputs.iter().map(|lane| (lane.source(), lane.is_table())), is_live))
}

fn inputs_of_job<'a>(lanes: &'a [Lane], name: &'a str) -> impl Iterator<Item = &'a Lane> {
    lanes.iter().filter(move |lane| lane.job.is_some() && lane.target() == Some(name))
}

impl Lane {
    /// The name of the feed.
    pub fn name(&self) -> &str {
        &self.feed.name
    }

    /// The name and the number of the group that the lane reads.
    pub fn source(&self) -> (&str, u32) {
        (&self.feed.definition.source, self.id.group())
    }

    /// The name of the groups into which a link or a job's input leads.
    pub fn target(&self) -> Option<&str> {
        if let Kind::Link(target) = &self.feed.definition.kind { Some(target) } else { None }
    }

    /// Whether the lane brings a table to a job. The job's streams must not overtake it.
    pub fn is_table(&self) -> bool {
        self.job.is_some() && self.feed.rows.is_some()
    }

    /// Whether a record has anything for this lane.
    pub fn reads(&self, record: &RawRecord) -> bool {
        self.feed.has_items(record)
    }

    /// Runs the user's functions on the next record. For a sink, only decodes the items.
    pub fn route(&mut self, record: RawRecord) -> Result<Proposals, String> {
        let routed = match &mut self.job {
            Some(job) => job.route(&self.id, record, self.targets),
            None => self.feed.outlet.rehearse(&self.id, Input::Records(vec![record]), self.targets),
        };
        routed.map_err(|failure| match failure {
            Failure::Refused(text)
            | Failure::Explained(_, text)
            | Failure::Unreadable(text)
            | Failure::Lost(text) => text,
            Failure::Moved | Failure::Blocked => unreachable!("only a pump can be overtaken or blocked"),
        })
    }

    /// Tells all groups of a job the watermark of this lane, which has read its whole source at the log time `now_ns`.
    pub fn report(&self, all: &[Lane], now_ns: u64) -> Proposals {
        let Some((job, name)) = self.job.as_ref().zip(self.target()).filter(|_| !self.is_table()) else {
            return Proposals::new();
        };
        let behind = inputs_of_job(all, name).filter_map(|lane| lane.job.as_ref()?.behind()).min();
        let command = job.report(&self.id, now_ns, behind);
        (0..self.targets).map(|number| (number, command.clone())).collect()
    }
}
