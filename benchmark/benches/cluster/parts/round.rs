//! What one round of consensus costs each node. A round is one entry that the leader of one group proposes.
//!
//! Each count is divided by the rounds of the whole cluster, so the nodes' columns add up to the cost of a round.

use std::path::Path;
use std::slice;
use std::time::Duration;

use lovebird_benchmark::{Table, grouped};

use crate::load::{ClosedLoop, Mix, Value, closed};
use crate::meter::{Count, Meter, cell, median};
use crate::parts::Part;
use crate::process::Process;
use crate::scale::Scale;
use crate::system::{Client, Outcome, System, Target};
use crate::systems::{GroupCluster, Lovebird, Settings};

const COUNTS: [Count; 11] = [
    Count::CpuUs,
    Count::UserUs,
    Count::SystemUs,
    Count::Switches,
    Count::SystemCalls,
    Count::Polls,
    Count::Messages,
    Count::Packets,
    Count::NetworkBytes,
    Count::FileBytes,
    Count::Syncs,
];

/// A turn lasts this many slices, so that the reads which check it hardly count.
const SLICES: u32 = 2;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let one = Lovebird::start(&dir.join("one"), Settings::default()).await?;
    let (client, mut nodes) = (one.connect(Target::Leader).await?, one.nodes());
    nodes.rotate_left(one.await_leader().await?);
    let lone = case(&client, &nodes, 1, 1, dir, scale).await?;
    let busy = case(&client, &nodes, 1, scale.peak_callers, dir, scale).await?;
    drop((client, one));

    let many = GroupCluster::start(&dir.join("many"), scale.more_groups).await?;
    let client = many.connect(Target::Leader).await?;
    let spread = case(&client, &many.nodes(), scale.more_groups, scale.peak_callers, dir, scale).await?;
    Ok(Part::of_rows([lone, busy, spread]))
}

/// With one group, `nodes` begins with the leader.
async fn case(
    client: &impl Client,
    nodes: &[&Process],
    groups: u32,
    callers: usize,
    dir: &Path,
    scale: &Scale,
) -> Outcome<Part> {
    let amount =
        |count: f64, noun| format!("{} {noun}{}", grouped(count), if count > 1.0 { "s" } else { "" });
    let title = format!(
        "a round of consensus: {}, {}",
        amount(groups.into(), "group"),
        amount(callers as f64, "caller")
    );
    eprintln!("{title}");
    let (clients, mut acknowledged) = (slice::from_ref(client), Vec::new());
    let load =
        ClosedLoop { callers, mix: Mix::writes(100), warm_up: Duration::ZERO, time: scale.slice * SLICES };
    closed(clients, &[], dir, ClosedLoop { time: scale.warm_up, ..load }, &mut acknowledged).await?;

    let writes = |acknowledged: &[Value]| acknowledged.iter().map(|value| value.0).sum::<u64>() as f64;
    let (mut turns, mut paces) = (Vec::new(), Vec::new());
    for with_perf in Meter::turns(scale.uses_perf).repeat(scale.rounds) {
        let (meter, before) = (Meter::begin(nodes, dir, with_perf).await?, writes(&acknowledged));
        let rate = closed(clients, &[], dir, load, &mut acknowledged).await?.rate;
        let turn = meter.end().await?;
        let rounds =
            turn.sum(Count::Rounds).filter(|rounds| *rounds > 0.0).ok_or("the trace has no round")?;
        let commands = (writes(&acknowledged) - before) / rounds;
        paces.push((!with_perf).then_some([rate / commands, commands]));
        turns.push((turn, rounds));
    }

    let columns = match groups {
        1 => ["for each round", "leader", "follower 1", "follower 2", "all"],
        _ => ["for each round", "node 1", "node 2", "node 3", "all"],
    };
    let [rate, commands] =
        [0, 1].map(|at| median(paces.iter().map(|pace| pace.map(|pace| pace[at]))).unwrap_or(0.0));
    let mut table = Table::new(title, &columns);
    table.note(format!(
        "{} consensus rounds ran per second, with an average of {} commands each.",
        grouped(rate),
        cell(commands)
    ));
    for count in COUNTS {
        let of_node =
            |at: usize| median(turns.iter().map(|(turn, rounds)| Some(turn.each(count)?[at] / rounds)));
        let Some(each) = (0..nodes.len()).map(of_node).collect::<Option<Vec<f64>>>() else { continue };
        let cells = each.iter().copied().chain([each.iter().sum()]).map(cell);
        table.row([count.label().to_owned()].into_iter().chain(cells));
    }
    Ok(Part { tables: vec![table], goals: Vec::new() })
}
