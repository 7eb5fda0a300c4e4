//! What an archive in a local folder costs and saves. The tool shares the machine with the nodes and the load.

mod writes;
mod pause;
mod loss;
mod sizes;

use std::path::Path;

use futures_util::FutureExt;
use lovebird_benchmark::Table;

use crate::files::remove;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// Size of a value.
const VALUE_BYTES: usize = 100;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let mut parts = Vec::new();
    for row in [
        writes::measure(dir, scale).boxed_local(),
        loss::measure(dir, scale).boxed_local(),
        sizes::measure(dir, scale).boxed_local(),
        pause::measure(dir, scale).boxed_local(),
    ] {
        parts.push(row.await?);
        remove(dir)?;
    }
    let goals = Part::of_rows(parts).goals;
    let mut table = Table::new("the cost of an archive", &["figure", "measured"]);
    for goal in &goals {
        table.row([goal.figure.clone(), goal.measured.clone()]);
    }
    table.note(format!("Rounds of writes: {}.", scale.rounds));
    Ok(Part { tables: vec![table], goals })
}
