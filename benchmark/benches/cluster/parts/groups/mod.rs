//! Many groups on one cluster.

mod idle;
mod kill;
pub(crate) mod writes;

use std::path::Path;

use futures_util::future::try_join_all;
use lovebird::Read;

use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::service::Put;
use crate::system::Outcome;
use crate::systems::GroupHandle;

/// Size of a value.
const VALUE_BYTES: usize = 100;

/// What a thousand groups cost while they are idle, and when a node dies.
pub(crate) async fn many(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let idle = idle::measure(&dir.join("idle"), scale).await?;
    Ok(Part::of_rows([idle, kill::measure(&dir.join("kill"), scale).await?]))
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
