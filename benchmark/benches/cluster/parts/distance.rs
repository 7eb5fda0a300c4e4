//! Writes and reads on nodes that are far apart, and as far from their client.

use std::path::Path;
use std::time::Duration;

use lovebird_benchmark::{Latencies, Table, duration, grouped, times};

use super::fixed_rate::interleaved;
use super::goals::{at_most, seconds};
use crate::load::{Mix, OpenLoop};
use crate::options::Options;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{RunningSystem, Subject};
use crate::system::{Freshness, Outcome};
use crate::systems::{GroupCluster, measured_round_trip};

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// A rate, in calls per second, that is so low that calls do not overlap.
const IDLE_RATE: f64 = 10.0;

pub(crate) async fn measure(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Part> {
    let systems = start(dir, scale, options).await?;
    let subjects: Vec<&dyn Subject> = systems.iter().map(AsRef::as_ref).collect();
    let two_trips = 2.0 * measured_round_trip(ROUND_TRIP).await?.as_secs_f64();

    let title =
        format!("at a distance: round trips of {} ms, {} rounds", ROUND_TRIP.as_millis(), scale.rounds);
    let mut table =
        Table::new(title, &["calls", "system", "p50", "p99", "p50 to two round trips", "p99 to them"]);
    let mut ours = Vec::new();
    for (what, mix) in
        [("writes", Mix::writes(100)), ("linearizable reads", Mix::reads(Freshness::Linearizable))]
    {
        for rate in [IDLE_RATE, scale.distant_rate] {
            // Each turn has a new client, which needs several round trips to connect and to open its sessions.
            let load = OpenLoop { rate, mix, warm_up: scale.warm_up * 5, time: scale.slice * 4 };
            let all = interleaved(&subjects, load, scale).await?;
            for (subject, latencies) in subjects.iter().zip(&all) {
                let [p50, p99] = [50.0, 99.0].map(|percent| latencies.percentile(percent));
                let [low, high] = [p50, p99].map(|took| times(took.as_secs_f64() / two_trips));
                let calls = format!("{} {what} a second", grouped(rate));
                table.row([calls, subject.facts().name, duration(p50), duration(p99), low, high]);
            }
            ours.extend(all.into_iter().next());
        }
    }
    table.note(format!(
        "The client is as far from the nodes as they are from each other, so each call needs two round trips. Through the relays, those take {}.",
        seconds(two_trips)
    ));

    let [_, writes, idle_reads, reads] = &ours[..] else { return Err("a load is missing".into()) };
    let at = |latencies: &Latencies, percent| latencies.percentile(percent).as_secs_f64();
    let goals = vec![
        at_most("p50 of a distant write", "two round trips", 1.1, [at(writes, 50.0), two_trips], seconds),
        at_most("p99 of a distant write", "two round trips", 1.25, [at(writes, 99.0), two_trips], seconds),
        at_most(
            "p50 of a distant read",
            "an idle one",
            1.1,
            [at(reads, 50.0), at(idle_reads, 50.0)],
            seconds,
        ),
    ];
    Ok(Part { tables: vec![table], goals })
}

/// One group, several groups, and etcd if it is installed.
#[cfg_attr(not(feature = "peers"), expect(unused_variables, unused_mut, reason = "only etcd needs them"))]
async fn start(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Vec<Box<dyn Subject>>> {
    let start = async |groups: u32| {
        let cluster =
            GroupCluster::start_with(&dir.join(groups.to_string()), groups, 3, Some(ROUND_TRIP)).await?;
        Outcome::Ok(Box::new(RunningSystem::new(cluster, dir)) as Box<dyn Subject>)
    };
    let mut systems = futures_util::future::try_join_all([1, scale.few_groups].map(start)).await?;
    #[cfg(feature = "peers")]
    if !options.smoke && options.wants_system("etcd") && crate::systems::Etcd::installed() {
        let etcd = crate::systems::Etcd::start_with(dir, Some(ROUND_TRIP)).await?;
        systems.push(Box::new(RunningSystem::new(etcd, dir)));
    }
    Ok(systems)
}
