//! Merges the traces of the nodes and the client into the median time of each hop.
//!
//! The raft index identifies a write. Where no raft index is known, the nearest mark in time counts. This is exact with one caller.
//! With many callers it is an estimate, because several messages are in flight.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Spread, Table};
use lovebird_core::ports::runtime::trace::{self, Mark, Point};

use crate::load::{ClosedLoop, Mix};
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::{Freshness, Outcome};
use crate::systems::{Lovebird, Settings};

const WRITE_HOPS: &[&str] = &[
    "client to leader",
    "leader: admit and batch",
    "leader: consensus",
    "leader: begin to replicate",
    "leader to follower",
    "follower: consensus",
    "follower: write and sync",
    "follower: acknowledge",
    "follower to leader",
    "leader: wait for a majority",
    "leader: apply",
    "leader: reply",
    "leader to client",
    "client: callers, until the next message",
];

const READ_HOPS: &[&str] = &[
    "client to leader",
    "leader: begin a round",
    "leader: ask a majority",
    "leader: query",
    "leader to client",
    "client: callers, until the next message",
];

/// The times of one process's marks in ascending order, by point and raft index.
struct Times(BTreeMap<(Point, u64), Vec<u64>>);

impl Times {
    fn of(marks: &[Mark]) -> Times {
        let mut times: BTreeMap<_, Vec<u64>> = BTreeMap::new();
        marks
            .iter()
            .for_each(|mark| times.entry((mark.point, mark.raft_index)).or_default().push(mark.at_ns));
        Times(times)
    }

    /// The first time at which an entry passed a point. Entries that travel together have one mark, that of the last entry.
    fn of_entry(&self, point: Point, raft_index: u64) -> Option<u64> {
        self.0.range((point, raft_index)..=(point, u64::MAX)).next()?.1.first().copied()
    }

    fn before(&self, point: Point, time: u64) -> Option<u64> {
        let times = self.0.get(&(point, 0))?;
        times[..times.partition_point(|at| *at <= time)].last().copied()
    }

    fn after(&self, point: Point, time: u64) -> Option<u64> {
        let times = self.0.get(&(point, 0))?;
        times.get(times.partition_point(|at| *at < time)).copied()
    }
}

/// The traces of all processes.
struct Traces {
    client: Times,
    leader: Times,
    followers: Vec<Times>,
}

impl Traces {
    /// The times between the [`WRITE_HOPS`] of one entry, by way of the faster follower.
    fn write(&self, appended: &Mark) -> Option<Vec<u64>> {
        let (leader, index) = (&self.leader, appended.raft_index);
        let follower =
            self.followers.iter().min_by_key(|times| times.of_entry(Point::AcknowledgementSent, index))?;
        let points = [
            (leader, Point::AppendSent),
            (follower, Point::AppendReceived),
            (follower, Point::Appended),
            (follower, Point::Durable),
            (follower, Point::AcknowledgementSent),
            (leader, Point::AcknowledgementReceived),
            (leader, Point::Committed),
            (leader, Point::Applied),
        ];
        let mut times = vec![leader.before(Point::Proposed, appended.at_ns)?, appended.at_ns];
        for (process, point) in points {
            times.push(process.of_entry(point, index)?);
        }
        self.with_client(&times)
    }

    /// The times between the [`READ_HOPS`] of one round.
    fn read(&self, begun: &Mark) -> Option<Vec<u64>> {
        self.with_client(&[begun.at_ns, self.leader.after(Point::RoundEnded, begun.at_ns)?])
    }

    /// Adds the way from the client and back.
    fn with_client(&self, inner: &[u64]) -> Option<Vec<u64>> {
        let received = self.leader.before(Point::RequestReceived, *inner.first()?)?;
        let replied = self.leader.after(Point::ReplySent, *inner.last()?)?;
        let returned = self.client.after(Point::ReplyReceived, replied)?;
        let (sent, next) = (
            self.client.before(Point::RequestSent, received)?,
            self.client.after(Point::RequestSent, returned)?,
        );
        Some([&[sent, received], inner, &[replied, returned, next]].concat())
            .filter(|times| times.is_sorted())
    }
}

/// Traces one load. Returns the median of each hop in µs, then the context switches, packets and polls for each call. Returns `None`
/// if the trace has no complete call, which can happen on a busy machine.
async fn column(dir: &Path, load: ClosedLoop) -> Outcome<Option<Vec<f64>>> {
    let system = Lovebird::start(dir, Settings { is_traced: true, ..Settings::default() }).await?;
    let subject = RunningSystem::new(system, dir);
    subject
        .closed(
            Clients::Shared,
            ClosedLoop { callers: 1, mix: Mix::writes(100), time: Duration::ZERO, ..load },
        )
        .await?;
    trace::start();
    let measured = subject.closed(Clients::Shared, load).await?;
    let (client, client_polls) = trace::stop();
    let system = subject.into_system();
    let leader = system.await_leader().await?;
    let mut nodes = system.traces(dir)?;
    std::fs::remove_dir_all(dir)?;
    let polls = client_polls + nodes.iter().map(|(_, polls)| polls).sum::<u64>();
    let (marks, _) = nodes.remove(leader);
    let followers = nodes.iter().map(|(marks, _)| Times::of(marks)).collect();
    let traces = Traces { client: Times::of(&client), leader: Times::of(&marks), followers };
    let follow = |mark: &Mark| match (mark.point, load.mix.reads) {
        (Point::Appended, 0) => traces.write(mark),
        (Point::RoundBegun, 1..) => traces.read(mark),
        _ => None,
    };
    let ways: Vec<Vec<u64>> = marks.iter().filter_map(follow).collect();
    let median = |hop: usize| {
        Spread::of(&ways.iter().map(|way| (way[hop] - way[hop - 1]) as f64 / 1e3).collect::<Vec<_>>()).median
    };
    let packets = measured.packets.map_or(f64::NAN, |packets| packets as f64);
    let counts = [measured.switches(), measured.per_call(packets), measured.per_call(polls as f64)];
    Ok(ways.first().map(|way| (1..way.len()).map(median).chain(counts).collect()))
}

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let many = scale.peak_callers.min(256);
    let mut part = Part::default();
    for (name, hops, mix) in
        [("write", WRITE_HOPS, Mix::writes(100)), ("read", READ_HOPS, Mix::reads(Freshness::Linearizable))]
    {
        let mut columns = Vec::new();
        for callers in [1, many] {
            eprintln!("tracing a {name}, {callers} callers");
            let load = ClosedLoop { callers, mix, warm_up: Duration::ZERO, time: scale.slice * 3 };
            let mut found = column(dir, load).await?;
            if found.is_none() {
                found = column(dir, ClosedLoop { time: load.time * 10, ..load }).await?;
            }
            columns.push(found.ok_or("the trace has no complete call")?);
        }
        let title = format!("trace of a {name}: median µs for each hop, then counts for each call");
        let mut table = Table::new(title, &["hop", "1 caller", &format!("{many} callers")]);
        for (row, hop) in hops
            .iter()
            .chain(&["context switches", "TCP packets", "polls of async tasks, excluding HTTP/2"])
            .enumerate()
        {
            let digits = if row < hops.len() { 0 } else { 2 };
            table.row([
                (*hop).to_owned(),
                format!("{:.digits$}", columns[0][row]),
                format!("{:.digits$}", columns[1][row]),
            ]);
        }
        part.tables.push(table);
    }
    Ok(part)
}
