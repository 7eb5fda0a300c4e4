//! The cost of quiet groups. A cluster with one group and a cluster with many groups run one after the other, without clients.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use lovebird_benchmark::{Goal, Table, duration, grouped, mebibytes, times};

use super::write_all;
use crate::load::Value;
use crate::parts::Part;
use crate::process::{Usage, sent_packets};
use crate::scale::Scale;
use crate::system::{Client, Outcome, System, Target};
use crate::systems::{GroupCluster, Lovebird, Settings};

const CPU_PERCENT_MAX: f64 = 3.0;
const RESIDENT_BYTES_MAX: f64 = 1e9;

/// Two measurements of the same cluster differ by up to this ratio in their packets.
const PACKETS_NOISE: f64 = 1.03;

/// The resources of an idle cluster. CPU time and memory are those of the node that needs most.
struct Idle {
    cpu_percent: f64,
    resident_bytes: f64,
    packets_per_second: f64,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let one = {
        let system = Lovebird::start(&dir.join("one"), Settings::default()).await?;
        system.connect(Target::Leader).await?.write(0, Bytes::from_static(b"used")).await?;
        watch(&system.processes(), scale.idle).await?
    };
    let begun = Instant::now();
    let mut cluster = GroupCluster::start(&dir.join("many"), scale.many_groups).await?;
    let created = begun.elapsed();
    write_all(&cluster.connect(Target::Leader).await?, Value(1)).await?;
    cluster.fall_asleep().await?;
    let many = watch(&cluster.processes(), scale.idle).await?;

    let groups = grouped(scale.many_groups.into());
    let mut table = Table::new(
        format!("idle groups on three nodes, for {}", duration(scale.idle)),
        &["groups", "CPU of a node", "memory of a node", "TCP packets/s"],
    );
    for (count, idle) in [(1, &one), (scale.many_groups, &many)] {
        let Idle { cpu_percent, resident_bytes, packets_per_second } = *idle;
        table.row([
            grouped(count.into()),
            format!("{cpu_percent:.1} %"),
            mebibytes(resident_bytes),
            grouped(packets_per_second),
        ]);
    }
    table.note(format!(
        "Each group received a write before it went idle. Packets are counted for the whole machine. The new cluster had leaders for all \
         {groups} groups after {}.",
        duration(created)
    ));
    let packets = many.packets_per_second / one.packets_per_second;
    let goals = vec![
        Goal {
            figure: format!("{groups} idle groups, a node"),
            goal: format!("under {CPU_PERCENT_MAX} % of a core and under 1 GB"),
            measured: format!("{:.1} %, {}", many.cpu_percent, mebibytes(many.resident_bytes)),
            met: many.cpu_percent < CPU_PERCENT_MAX && many.resident_bytes < RESIDENT_BYTES_MAX,
        },
        Goal {
            figure: format!("{groups} idle groups, packets"),
            goal: "no more than one group".to_owned(),
            measured: times(packets),
            met: packets <= PACKETS_NOISE,
        },
    ];
    Ok(Part { tables: vec![table], goals })
}

async fn watch(processes: &[u32], time: Duration) -> Outcome<Idle> {
    // The clients close their sessions and connections first.
    tokio::time::sleep(time / 5).await;
    let usages = || processes.iter().map(|process| Usage::of(&[*process])).collect::<Outcome<Vec<_>>>();
    let packets = || sent_packets().ok_or("the system does not count TCP packets");
    let (before, packets_before, begun) = (usages()?, packets()?, Instant::now());
    tokio::time::sleep(time).await;
    let (after, sent, seconds) = (usages()?, packets()? - packets_before, begun.elapsed().as_secs_f64());
    let most = |of: fn(Usage) -> f64| {
        after.iter().zip(&before).map(|(after, before)| of(after.since(before))).fold(0.0, f64::max)
    };
    Ok(Idle {
        cpu_percent: 100.0 * most(|used| used.cpu.as_secs_f64()) / seconds,
        resident_bytes: most(|used| used.resident_bytes as f64),
        packets_per_second: sent as f64 / seconds,
    })
}
