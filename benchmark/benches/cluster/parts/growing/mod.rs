//! What a reshape costs, and how long the loss of a zone stops the groups.

mod reshape;
mod zones;

use std::fs;
use std::path::Path;

use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let zones = zones::measure(dir, scale).await?;
    fs::remove_dir_all(dir)?;
    let reshape = reshape::measure(dir, scale).await?;
    Ok(Part::of_rows("growing", vec![reshape, zones]))
}
