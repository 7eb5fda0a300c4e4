//! Measures the example `log-server`: its speed beside that of NATS, and its memory.

mod memory;
mod rates;

use std::path::Path;

use crate::files;
use crate::options::Options;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

pub(crate) async fn measure(dir: &Path, scale: &Scale, options: &Options) -> Outcome<Part> {
    let rates_dir = dir.join("rates");
    let rates = rates::measure(&rates_dir, scale, options).await?;
    // Each of the two measurements needs several GB of disk.
    files::remove(&rates_dir)?;
    Ok(Part::of_rows([rates, memory::measure(&dir.join("memory"), scale).await?]))
}
