//! A follower is killed. It returns at once, or after the others have taken many writes.

use std::time::{Duration, Instant};

use lovebird_benchmark::{Goal, mebibytes, times};

use super::{Column, median};
use crate::load::{Mix, OpenLoop, paced};
use crate::parts::goals::seconds;
use crate::process::loopback_bytes;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, DiskCluster, Inserter, VALUE_BYTES};
use crate::systems::{statuses, take_snapshots};

pub(super) async fn restarts<D: Database>(
    cluster: &mut DiskCluster,
    column: &mut Column,
    scale: &Scale,
) -> Outcome<()> {
    let inserter = Inserter::<D>::new(cluster);
    let mut rounds = Vec::new();
    for _ in 0..scale.rounds {
        // A snapshot comes first, so that each restart finds the same number of records after it.
        let follower = current_follower(cluster).await?;
        take_snapshots(&cluster.addresses()[follower..=follower]).await?;
        inserter.insert_many(scale.on_disk.tail_rows).await?;
        cluster.await_last_row(follower).await?;
        cluster.kill(follower)?;
        rounds.push(catch_up(cluster, follower).await?);
    }
    column.add_time("restart of a killed follower, until it has caught up", rounds.into_iter());
    Ok(())
}

struct Absence {
    away_s: f64,
    catch_up_s: f64,
    received_bytes: f64,
    got_store: bool,
}

/// Unless `takes_full_time`, the same inserts arrive as fast as they can. That suffices to compare the memory.
pub(super) async fn absences<D: Database>(
    cluster: &mut DiskCluster,
    column: &mut Column,
    takes_full_time: bool,
    scale: &Scale,
) -> Outcome<()> {
    let mut rounds = Vec::new();
    for _ in 0..scale.long_rounds {
        rounds.push(absence::<D>(cluster, takes_full_time, scale).await?);
    }
    let got_store = rounds.iter().any(|round| round.got_store);
    let received = median(rounds.iter().map(|round| round.received_bytes));
    let measured = format!(
        "{}: {}, or {} the store",
        if got_store { "a snapshot" } else { "only the log" },
        mebibytes(received),
        times(received / cluster.store().await?.bytes as f64)
    );
    let away_s =
        column.add_time("a follower is away under load for", rounds.iter().map(|round| round.away_s));
    column.add("it then gets", measured.clone());
    column.add_time("it has caught up after", rounds.iter().map(|round| round.catch_up_s));
    let figure = format!("a follower is away for {} under load", seconds(away_s));
    column.goals.push(Goal { figure, goal: "only the log".to_owned(), measured, met: !got_store });
    Ok(())
}

async fn absence<D: Database>(
    cluster: &mut DiskCluster,
    takes_full_time: bool,
    scale: &Scale,
) -> Outcome<Absence> {
    let inserter = Inserter::<D>::new(cluster);
    let follower = current_follower(cluster).await?;
    let needed = statuses(cluster.addresses()).await?[follower].last + 1;
    cluster.kill(follower)?;

    let killed = Instant::now();
    if takes_full_time {
        let time = scale.on_disk.absence;
        let rate = scale.on_disk.missed_rows as f64 / time.as_secs_f64();
        let load = OpenLoop { rate, mix: Mix::writes(VALUE_BYTES), warm_up: Duration::ZERO, time };
        paced(&inserter, load, &mut Vec::new()).await?;
    } else {
        inserter.insert_many(scale.on_disk.missed_rows).await?;
    }
    let away_s = killed.elapsed().as_secs_f64();

    let mut others = cluster.addresses().to_vec();
    others.remove(follower);
    let is_purged = statuses(&others)
        .await?
        .iter()
        .any(|status| status.leader == Some(status.id) && status.first > needed);
    let before = loopback_bytes()?;
    let catch_up_s = catch_up(cluster, follower).await?;
    let received_bytes = (loopback_bytes()? - before) as f64;
    // The leader may also purge its log while the follower catches up. The values are random, so an image is hardly smaller than its store.
    let got_store = is_purged || received_bytes > 0.9 * cluster.store().await?.bytes as f64;
    Ok(Absence { away_s, catch_up_s, received_bytes, got_store })
}

/// The place of a follower that has all rows.
async fn current_follower(cluster: &mut DiskCluster) -> Outcome<usize> {
    let follower = (cluster.leader().await? + 1) % cluster.addresses().len();
    cluster.await_last_row(follower).await?;
    Ok(follower)
}

/// Starts a killed node. Returns the seconds until it has all rows.
async fn catch_up(cluster: &mut DiskCluster, place: usize) -> Outcome<f64> {
    let begun = Instant::now();
    cluster.restart(place).await?;
    cluster.await_last_row(place).await?;
    Ok(begun.elapsed().as_secs_f64())
}
