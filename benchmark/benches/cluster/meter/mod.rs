//! Counts what each node does during a load.
//!
//! | source | counts |
//! |---|---|
//! | the node itself | CPU time, polls, messages |
//! | `/proc` | the split of the CPU time, context switches |
//! | `ss`, if installed | TCP packets and bytes |
//! | `perf`, if it may use tracepoints | system calls, syncs, bytes for files |
//!
//! A count whose source is missing is absent, never zero. `perf` slows each system call, so it gets a turn of its own.

mod callgrind;
mod inside;
mod perf;
mod sockets;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;
use lovebird_benchmark::{Spread, grouped};
use serde::{Deserialize, Serialize};

use crate::process::{Process, Usage};
use crate::system::Outcome;
pub(crate) use callgrind::Callgrind;
pub(crate) use inside::count_until_input_ends;
use perf::Perf;
use sockets::Sockets;

/// Timeout for a node's answer.
const ANSWER_MAX: Duration = Duration::from_secs(60);

/// Something that a node does or uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Count {
    Rounds,
    CpuUs,
    UserUs,
    SystemUs,
    Switches,
    SystemCalls,
    Polls,
    Messages,
    Packets,
    NetworkBytes,
    FileBytes,
    Syncs,
}

impl Count {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Count::Rounds => "entries proposed",
            Count::CpuUs => "CPU time, µs",
            Count::UserUs => "in user space, µs",
            Count::SystemUs => "in the kernel, µs",
            Count::Switches => "context switches",
            Count::SystemCalls => "system calls",
            Count::Polls => "polls of async tasks, excluding HTTP/2",
            Count::Messages => "appends, acknowledgements and replies sent",
            Count::Packets => "TCP packets with data sent",
            Count::NetworkBytes => "TCP bytes sent",
            Count::FileBytes => "bytes written to files",
            Count::Syncs => "syncs",
        }
    }
}

/// The counts of one node.
type Counts = BTreeMap<Count, f64>;

/// The counts of all nodes during one load.
pub(crate) struct Turn(Vec<Counts>);

impl Turn {
    /// A count of each node, if it was measured.
    pub(crate) fn each(&self, count: Count) -> Option<Vec<f64>> {
        self.0.iter().map(|counts| counts.get(&count).copied()).collect()
    }

    pub(crate) fn sum(&self, count: Count) -> Option<f64> {
        Some(self.each(count)?.iter().sum())
    }

    pub(crate) fn max(&self, count: Count) -> Option<f64> {
        self.each(count)?.into_iter().reduce(f64::max)
    }
}

/// Counts between [`Meter::begin`] and [`Meter::end`].
pub(crate) struct Meter<'a> {
    nodes: &'a [&'a Process],
    dir: &'a Path,
    /// Empty, or one for each node.
    perfs: Vec<Perf>,
    sockets: Option<Sockets>,
    usages: Vec<Usage>,
}

impl<'a> Meter<'a> {
    /// The values of `with_perf` for the turns of one round.
    pub(crate) fn turns(wants_perf: bool) -> &'static [bool] {
        if wants_perf && Perf::is_usable() { &[false, true] } else { &[false] }
    }

    /// With `perf`, the turn has only [`Count::Rounds`] and the counts of `perf`. Without it, the turn has all others.
    pub(crate) async fn begin(nodes: &'a [&'a Process], dir: &'a Path, with_perf: bool) -> Outcome<Self> {
        let watched = if with_perf { nodes } else { &[] };
        let perfs = try_join_all(watched.iter().map(|node| Perf::attach(node.id(), dir))).await?;
        let sockets = Sockets::list();
        ask(nodes, dir).await?;
        Ok(Meter { nodes, dir, perfs, sockets, usages: usages(nodes)? })
    }

    pub(crate) async fn end(self) -> Outcome<Turn> {
        let (usages, mut all) = (usages(self.nodes)?, ask(self.nodes, self.dir).await?);
        if !self.perfs.is_empty() {
            for (counts, of_perf) in
                all.iter_mut().zip(try_join_all(self.perfs.into_iter().map(Perf::end)).await?)
            {
                counts.retain(|count, _| *count == Count::Rounds);
                counts.extend(of_perf);
            }
            return Ok(Turn(all));
        }
        let sockets = Sockets::list().zip(self.sockets);
        for (at, counts) in all.iter_mut().enumerate() {
            let used = usages[at].since(&self.usages[at]);
            counts.insert(Count::UserUs, used.cpu.saturating_sub(used.system).as_secs_f64() * 1e6);
            counts.insert(Count::SystemUs, used.system.as_secs_f64() * 1e6);
            counts.insert(Count::Switches, used.switches as f64);
            if let Some((after, before)) = &sockets {
                counts.extend(after.sent_since(before, self.nodes[at].id()));
            }
        }
        Ok(Turn(all))
    }
}

fn usages(nodes: &[&Process]) -> Outcome<Vec<Usage>> {
    nodes.iter().map(|node| Usage::of(&[node.id()])).collect()
}

/// Switches the counting [`inside`] each node on or off, and returns the answers.
async fn ask(nodes: &[&Process], dir: &Path) -> Outcome<Vec<Counts>> {
    let answers = try_join_all(nodes.iter().map(|node| async {
        let file = dir.join(format!("{}.json", node.id()));
        node.tell(&file.to_string_lossy())?;
        while !file.exists() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let counts = serde_json::from_slice(&fs::read(&file)?)?;
        fs::remove_file(file)?;
        Outcome::Ok(counts)
    }));
    tokio::time::timeout(ANSWER_MAX, answers).await.map_err(|_| "a node does not report its counts")?
}

/// The median of the turns that have a value.
pub(crate) fn median(values: impl Iterator<Item = Option<f64>>) -> Option<f64> {
    let values: Vec<f64> = values.flatten().filter(|value| value.is_finite()).collect();
    (!values.is_empty()).then(|| Spread::of(&values).median)
}

/// Formats a count for a table.
pub(crate) fn cell(value: f64) -> String {
    match value {
        ..9.995 => format!("{value:.2}"),
        ..99.95 => format!("{value:.1}"),
        _ => grouped(value),
    }
}
