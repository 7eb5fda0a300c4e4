//! Many groups on one cluster. Each row starts its own clusters, so `--only groups --rows idle,kill` measures some rows alone.

mod idle;
mod kill;
mod writes;

use std::path::Path;

use clap::ValueEnum;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird::Read;

use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::Put;
use crate::system::Outcome;
use crate::systems::GroupHandle;

/// Size of a value.
const VALUE_BYTES: usize = 100;

/// A measurement of the part `groups`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum GroupsRow {
    /// CPU time, memory and packets of 1,000 idle groups.
    Idle,
    /// Kills a node that leads a third of 1,000 groups, and then restarts it.
    #[value(alias = "restart")]
    Kill,
    /// Writes that are spread over 8 and 64 groups.
    Writes,
}

/// Measures these rows, or all rows if `rows` is empty.
pub(crate) async fn measure(dir: &Path, scale: &Scale, rows: &[GroupsRow]) -> Outcome<Part> {
    let wanted = GroupsRow::value_variants().iter().filter(|row| rows.is_empty() || rows.contains(row));
    let parts = stream::iter(wanted).then(|row| async move {
        eprintln!("groups: {row:?}");
        let dir = dir.join(format!("{row:?}"));
        let part = match row {
            GroupsRow::Idle => idle::measure(&dir, scale).await,
            GroupsRow::Kill => kill::measure(&dir, scale).await,
            GroupsRow::Writes => writes::measure(&dir, scale).await,
        };
        part.map_err(|error| format!("groups, {row:?}: {error}"))
    });
    Ok(Part::of_rows("groups", parts.try_collect().await?))
}

/// Writes `value` to the group with this number. Returns the log index.
pub(super) async fn write(client: &GroupHandle, number: u32, value: Value) -> Outcome<u64> {
    let put = Put { key: 0, value: value.bytes(number, VALUE_BYTES) };
    Ok(client.0.group(number).propose(put).await?.index)
}

/// Writes `value` to all groups at the same time. Returns the log indexes.
pub(super) async fn write_all(client: &GroupHandle, value: Value) -> Outcome<Vec<u64>> {
    try_join_all((0..client.0.count()).map(|number| write(client, number, value))).await
}

/// Checks that the group with this number holds `acknowledged`, its last write.
pub(super) async fn check(client: &GroupHandle, number: u32, acknowledged: Value) -> Outcome<()> {
    let found = client.0.group(number).query(0, Read::Linearizable).await?.answer;
    match found.map(|bytes| Value::read(number, &bytes)).transpose()? {
        Some(found) if found == acknowledged => Ok(()),
        found => Err(format!("group {number} holds {found:?}, but {acknowledged:?} was acknowledged").into()),
    }
}
