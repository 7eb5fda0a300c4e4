//! Reshapes two groups on SQLite into eight. The yardstick is a backup and a restore of the same data.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use lovebird_benchmark::{Goal, duration, mebibytes, times};
use serde_json::json;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::rows::{ROW_BYTES, RowsNode};
use crate::systems::tool::Tool;

/// The time of a reshape, as a multiple of that of a backup and a restore.
const TIME_GOAL: f64 = 3.0;

/// Two peaks of memory count as the same up to this ratio.
const MEMORY_NOISE: f64 = 1.2;

#[derive(serde::Serialize)]
struct Trial {
    megabytes: u64,
    backup_and_restore_s: f64,
    reshape_s: f64,
    /// The part of that in which the service took no commands.
    stop_s: f64,
    peak_bytes: u64,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let small = trial(dir, scale.growing.small_mb).await?;
    let large = trial(dir, scale.growing.large_mb).await?;
    let (ratio, shown) =
        (large.reshape_s / large.backup_and_restore_s, |s| duration(Duration::from_secs_f64(s)));
    let time = Goal {
        figure: format!("a reshape of {} MB on SQLite from 2 to 8 groups", large.megabytes),
        goal: format!("at most {} a backup and a restore", times(TIME_GOAL)),
        measured: format!(
            "{}: {} against {}; the service stops for {}",
            times(ratio),
            shown(large.reshape_s),
            shown(large.backup_and_restore_s),
            shown(large.stop_s)
        ),
        met: ratio <= TIME_GOAL,
    };
    let memory = Goal {
        figure: format!("peak memory of a reshape of {} and of {} MB", small.megabytes, large.megabytes),
        goal: format!("the same, within {}", times(MEMORY_NOISE)),
        measured: format!(
            "{} and {}",
            mebibytes(small.peak_bytes as f64),
            mebibytes(large.peak_bytes as f64)
        ),
        met: large.peak_bytes as f64 <= MEMORY_NOISE * small.peak_bytes as f64,
    };
    Ok(Part {
        name: "reshape",
        tables: Vec::new(),
        goals: vec![time, memory],
        figures: json!([small, large]),
    })
}

async fn trial(dir: &Path, megabytes: u64) -> Outcome<Trial> {
    fs::create_dir_all(dir)?;
    let rows = megabytes * 1_000_000 / ROW_BYTES;
    let old = RowsNode::start(&dir.join("old"), 2)?;
    old.add_rows(0..rows).await?;

    let (backup, restored, began) = (dir.join("backup"), dir.join("restored"), Instant::now());
    Tool::back_up_and_restore(&old.address, &backup, &restored).await?;
    let backup_and_restore_s = began.elapsed().as_secs_f64();
    [backup, restored].iter().try_for_each(fs::remove_dir_all)?;

    // With new rows, the reshape cannot reuse the snapshots of that backup.
    old.add_rows(rows..rows + 100).await?;
    let (new, began) = (dir.join("new"), Instant::now());
    let cost = old.reshape(&new, 8).await?;
    let reshape_s = began.elapsed().as_secs_f64();

    let found = old.replace(&new, 8)?.count_rows().await?;
    if found != rows + 100 {
        return Err(format!("the new groups have {found} of {} rows", rows + 100).into());
    }
    fs::remove_dir_all(dir)?;
    Ok(Trial { megabytes, backup_and_restore_s, reshape_s, stop_s: cost.stop_s, peak_bytes: cost.peak_bytes })
}
