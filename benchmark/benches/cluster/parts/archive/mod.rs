//! What an archive in a local folder costs and saves. The tool shares the machine with the nodes and the load.

mod writes;
mod pause;
mod loss;
mod sizes;

use std::fs;
use std::path::Path;

use clap::ValueEnum;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// Size of a value.
const VALUE_BYTES: usize = 100;

/// A measurement of the part `archive`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ArchiveRow {
    /// Writes with and without an archive, with 1 and with 64 groups.
    Writes,
    /// The writes that are lost if all nodes vanish.
    Loss,
    /// The archived bytes and the tool's memory, beside a small and a large state.
    Sizes,
    /// The pause for a cut of 1,000 groups.
    Pause,
}

/// Measures these rows, or all rows if `rows` is empty.
pub(crate) async fn measure(dir: &Path, scale: &Scale, rows: &[ArchiveRow]) -> Outcome<Part> {
    let mut parts = Vec::new();
    for row in ArchiveRow::value_variants().iter().filter(|row| rows.is_empty() || rows.contains(row)) {
        eprintln!("archive: {row:?}");
        let part = match row {
            ArchiveRow::Writes => writes::measure(dir, scale).await,
            ArchiveRow::Loss => loss::measure(dir, scale).await,
            ArchiveRow::Sizes => sizes::measure(dir, scale).await,
            ArchiveRow::Pause => pause::measure(dir, scale).await,
        };
        let part = part.map_err(|error| format!("archive, {row:?}: {error}"))?;
        part.goals.iter().for_each(|goal| eprintln!("{}: {}", goal.figure, goal.measured));
        parts.push(part);
        fs::remove_dir_all(dir)?;
    }
    Ok(Part::of_rows("archive", parts))
}
