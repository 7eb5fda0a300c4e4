//! What idempotency keys cost: the rate of writes, and memory.

mod rates;
mod memory;
pub(crate) mod endurance;

use std::path::Path;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

/// The memory of a node's keys, by its own count.
const KEY_MEMORY_METRIC: &str = "lovebird_key_memory_bytes";

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let rates = rates::measure(&dir.join("rates"), scale).await?;
    let memory = memory::measure(&dir.join("memory"), scale).await?;
    Ok(Part::of_rows([rates, memory]))
}
