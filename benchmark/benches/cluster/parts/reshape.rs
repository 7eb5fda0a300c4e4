//! Reshapes two groups on SQLite into eight. The yardstick is a backup and a restore of the same data.

use std::fs;
use std::path::Path;
use std::time::Instant;

use lovebird_benchmark::{Spread, Table, grouped, mebibytes, times};

use super::goals::{at_most, same_memory, seconds};
use crate::files::remove;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::rows::{ROW_BYTES, RowsNode};
use crate::systems::tool::Tool;

/// The stop for each megabyte in release 0.2.2, on two cores of an AMD EPYC.
const EARLIER_STOP_S: f64 = 0.107;

struct Trial {
    backup_and_restore_s: f64,
    reshape_s: f64,
    /// The part of that in which the service took no commands.
    stop_s: f64,
    peak_bytes: u64,
}

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut table = Table::new(
        "a reshape on SQLite, from 2 to 8 groups",
        &[
            "MB",
            "reshape",
            "the service stops for",
            "backup and restore",
            "the stop, to those",
            "peak memory",
        ],
    );
    table.note(format!("Rounds: {}.", scale.long_rounds));
    let mut sizes = Vec::new();
    for &megabytes in &scale.on_disk.sizes_mb {
        let mut trials = Vec::new();
        // A reshape retires the old cluster, so each round builds its own.
        for round in 0..scale.long_rounds {
            eprintln!("a reshape of {megabytes} MB, round {}", round + 1);
            trials.push(trial(dir, megabytes).await?);
        }
        let median = |of: fn(&Trial) -> f64| Spread::of(&trials.iter().map(of).collect::<Vec<_>>()).median;
        let stop_s = median(|trial| trial.stop_s);
        let yardstick_s = median(|trial| trial.backup_and_restore_s);
        let peak_bytes = median(|trial| trial.peak_bytes as f64);
        table.row([
            grouped(megabytes as f64),
            seconds(median(|trial| trial.reshape_s)),
            seconds(stop_s),
            seconds(yardstick_s),
            times(stop_s / yardstick_s),
            mebibytes(peak_bytes),
        ]);
        sizes.push((megabytes, stop_s, peak_bytes as u64));
    }
    let (megabytes, stop_s, peak_bytes) = sizes.pop().ok_or("no size is given")?;
    let name = format!("a reshape of {megabytes} MB");
    let stops = [stop_s, EARLIER_STOP_S * megabytes as f64];
    let mut goals = vec![at_most(
        &format!("the stop for {name}"),
        "release 0.2.2 on another machine",
        1.0 / 3.0,
        stops,
        seconds,
    )];
    goals.extend(
        sizes
            .first()
            .map(|&(small_mb, _, small_bytes)| same_memory(&name, small_mb, [peak_bytes, small_bytes])),
    );
    Ok(Part { tables: vec![table], goals })
}

async fn trial(dir: &Path, megabytes: u64) -> Outcome<Trial> {
    fs::create_dir_all(dir)?;
    let rows = megabytes * 1_000_000 / ROW_BYTES;
    let old = RowsNode::start(&dir.join("old"), 2)?;
    old.add_rows(0..rows).await?;

    let backup = dir.join("backup");
    let restored = dir.join("restored");
    let began = Instant::now();
    Tool::back_up_and_restore(&old.address, &backup, &restored).await?;
    let backup_and_restore_s = began.elapsed().as_secs_f64();
    [backup, restored].iter().try_for_each(|path| remove(path))?;

    // With new rows, the reshape cannot reuse the snapshots of that backup.
    old.add_rows(rows..rows + 100).await?;
    let new = dir.join("new");
    let began = Instant::now();
    let cost = old.reshape(&new, 8).await?;
    let reshape_s = began.elapsed().as_secs_f64();

    let found = old.replace(&new, 8)?.count_rows().await?;
    if found != rows + 100 {
        return Err(format!("the new groups have {found} of {} rows", rows + 100).into());
    }
    remove(dir)?;
    Ok(Trial { backup_and_restore_s, reshape_s, stop_s: cost.stop_s, peak_bytes: cost.peak_bytes })
}
