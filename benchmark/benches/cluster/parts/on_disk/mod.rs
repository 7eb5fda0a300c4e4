//! States on disk. Each row starts its own clusters, so `--only on-disk --disk-rows inserts` measures one alone.

mod inserts;
mod checksums;
mod sizes;
mod footprint;
mod fill;
mod dump;

use std::path::Path;

use clap::ValueEnum;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::{Redb, Sqlite};

/// A measurement of the part `on-disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DiskRow {
    /// Single inserts. The feature `peers` builds and adds hiqlite.
    Inserts,
    /// Inserts into SQLite, with and without the checksums of its pages.
    Checksums,
    /// Restart, memory, disk space and a new node, with SQLite stores of several sizes.
    Sqlite,
    /// The same with redb.
    Redb,
    /// Dumps with few and with many tables, beside plain SQLite.
    Dump,
}

/// Measures these rows, or all rows if `rows` is empty.
pub(crate) async fn measure(
    dir: &Path,
    scale: &Scale,
    rows: &[DiskRow],
    with_hiqlite: bool,
) -> Outcome<Part> {
    let wanted = DiskRow::value_variants().iter().filter(|row| rows.is_empty() || rows.contains(row));
    let parts = stream::iter(wanted).then(|row| async move {
        let dir = dir.join(format!("{row:?}"));
        let part = match row {
            DiskRow::Inserts => inserts::measure(&dir, scale, with_hiqlite).await,
            DiskRow::Checksums => checksums::measure(&dir, scale).await,
            DiskRow::Sqlite => sizes::measure::<Sqlite>(&dir, scale).await,
            DiskRow::Redb => sizes::measure::<Redb>(&dir, scale).await,
            DiskRow::Dump => dump::measure(&dir, scale),
        };
        part.map_err(|error| format!("on disk, {row:?}: {error}"))
    });
    Ok(Part::of_rows("on_disk", parts.try_collect().await?))
}
