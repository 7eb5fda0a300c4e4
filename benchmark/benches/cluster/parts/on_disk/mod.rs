//! Large states on disk. Each size is built once, and then goes through all measurements.

mod follower;
mod fill;

use std::path::Path;

use lovebird_benchmark::{Goal, Spread, Table, grouped, mebibytes};

use super::goals::{same_memory, seconds};
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Database, DiskCluster, Inserter, Program};

/// The results with one size.
#[derive(Default)]
struct Column {
    /// Each cell with the name of its row.
    cells: Vec<(&'static str, String)>,
    goals: Vec<Goal>,
    peak_bytes: u64,
}

impl Column {
    /// Also shows the figure at once, because a later measurement may fail.
    fn add(&mut self, what: &'static str, cell: String) {
        eprintln!("{what}: {cell}");
        self.cells.push((what, cell));
    }

    /// Adds the median of some times in seconds, and returns it.
    fn add_time(&mut self, what: &'static str, rounds: impl Iterator<Item = f64>) -> f64 {
        let median = median(rounds);
        self.add(what, seconds(median));
        median
    }
}

fn median(rounds: impl Iterator<Item = f64>) -> f64 {
    Spread::of(&rounds.collect::<Vec<_>>()).median
}

pub(crate) async fn measure<D: Database>(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let sizes = &scale.on_disk.sizes_mb;
    let mut columns = Vec::new();
    for megabytes in sizes {
        columns.push(measure_size::<D>(dir, *megabytes, sizes.last() == Some(megabytes), scale).await?);
    }

    let names: Vec<String> =
        sizes.iter().map(|megabytes| format!("{} MB", grouped(*megabytes as f64))).collect();
    let heads: Vec<&str> = ["what"].into_iter().chain(names.iter().map(String::as_str)).collect();
    let mut table = Table::new(format!("on disk, {}: restarts, absences and new replicas", D::NAME), &heads);
    for (row, (what, _)) in columns[0].cells.iter().enumerate() {
        table.row(
            [(*what).to_owned()].into_iter().chain(columns.iter().map(|column| column.cells[row].1.clone())),
        );
    }
    table.note(format!(
        "An absent follower misses {} inserts. The load beside a fill is {} inserts a second. Rounds of restarts: {}; of all else: {}.",
        grouped(scale.on_disk.missed_rows as f64),
        grouped(scale.on_disk.writes_per_second),
        scale.rounds,
        scale.long_rounds
    ));

    let Column { mut goals, peak_bytes, .. } = columns.pop().ok_or("no size is given")?;
    goals
        .extend(columns.first().map(|small| same_memory("a node", sizes[0], [peak_bytes, small.peak_bytes])));
    for goal in &mut goals {
        goal.figure = format!("{}, {}: {}", D::NAME, names[columns.len()], goal.figure);
    }
    Ok(Part { tables: vec![table], goals })
}

async fn measure_size<D: Database>(
    dir: &Path,
    megabytes: u64,
    is_largest: bool,
    scale: &Scale,
) -> Outcome<Column> {
    eprintln!("{}: generating {megabytes} MB", D::NAME);
    let mut cluster = DiskCluster::start(dir, Program::Lovebird(D::NAME)).await?;
    Inserter::<D>::new(&cluster).generate(megabytes * 1_000_000).await?;

    let mut column = Column::default();
    follower::restarts::<D>(&mut cluster, &mut column, scale).await?;
    follower::absences::<D>(&mut cluster, &mut column, is_largest, scale).await?;
    fill::measure::<D>(&mut cluster, &mut column, &dir.join("copy"), scale).await?;
    cluster.check_rows().await?;
    column.peak_bytes = cluster.remove()?;
    column.add("peak memory of any node in all of this", mebibytes(column.peak_bytes as f64));
    Ok(column)
}
