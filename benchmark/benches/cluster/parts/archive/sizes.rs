//! Neither the archive's growth nor the tool's memory may depend on the size of the state.

use std::path::Path;
use std::{fs, io};

use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_benchmark::{Goal, Rng, grouped, mebibytes, times};

use super::VALUE_BYTES;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::{Client, Outcome, System, Target};
use crate::systems::tool::Tool;
use crate::systems::{Lovebird, Settings};

/// Archived bytes for each byte of new values.
const GROWTH_GOAL: u64 = 2;

/// Two peaks of memory count as the same up to this ratio.
const MEMORY_NOISE: f64 = 1.2;

const CALLERS: usize = 64;

struct Sizes {
    state_mib: usize,
    growth_bytes: u64,
    peak_bytes: u64,
}

pub(super) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let small = beside_state(&dir.join("small"), scale.archive.small_mib, scale).await?;
    let large = beside_state(&dir.join("large"), scale.archive.large_mib, scale).await?;
    let written = u64::from(scale.archive.records) * VALUE_BYTES as u64;
    let growth = Goal {
        figure: format!(
            "growth of an archive for {} bytes of new values, beside a state of {} MiB",
            grouped(written as f64),
            large.state_mib
        ),
        goal: format!("at most {} bytes", grouped((GROWTH_GOAL * written) as f64)),
        measured: format!("{} bytes", grouped(large.growth_bytes as f64)),
        met: large.growth_bytes <= GROWTH_GOAL * written,
    };
    let memory = Goal {
        figure: format!(
            "peak memory of the tool for an archive of {} and of {} MiB",
            small.state_mib, large.state_mib
        ),
        goal: format!("the same, within {}", times(MEMORY_NOISE)),
        measured: format!(
            "{} and {}",
            mebibytes(small.peak_bytes as f64),
            mebibytes(large.peak_bytes as f64)
        ),
        met: large.peak_bytes as f64 <= MEMORY_NOISE * small.peak_bytes as f64,
    };
    Ok(Part { tables: Vec::new(), goals: vec![growth, memory] })
}

async fn beside_state(dir: &Path, state_mib: usize, scale: &Scale) -> Outcome<Sizes> {
    let cluster = Lovebird::start(dir, Settings { ballast_mib: state_mib, ..Settings::default() }).await?;
    let client = cluster.connect(Target::Leader).await?;
    let archive = dir.join("archive");
    let mut tool = Tool::follow(&archive, cluster.addresses(), scale.archive.every).await?;
    let base_bytes = archived_bytes(&archive)?;
    let mut rng = Rng::new(1);
    let writes = stream::iter(0..scale.archive.records).map(|key| {
        let mut value = vec![0; VALUE_BYTES];
        rng.fill(&mut value);
        client.write(key, value.into())
    });
    writes.buffer_unordered(CALLERS).try_collect::<()>().await?;
    // The next cut may have begun before the last write, but not the one after it.
    tool.skip_cuts().await?;
    tool.next_cut().await?;
    tool.next_cut().await?;
    let growth_bytes = archived_bytes(&archive)? - base_bytes;
    if base_bytes < (state_mib as u64) << 20
        || growth_bytes < u64::from(scale.archive.records) * VALUE_BYTES as u64
    {
        return Err("the archive is smaller than the random data in it".into());
    }
    Ok(Sizes { state_mib, growth_bytes, peak_bytes: tool.peak_bytes()? })
}

/// The size of all files below `path`, without the tool's hidden temporary files.
fn archived_bytes(path: &Path) -> io::Result<u64> {
    if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")) {
        return Ok(0);
    }
    match fs::metadata(path) {
        Ok(found) if found.is_dir() => fs::read_dir(path)?.map(|entry| archived_bytes(&entry?.path())).sum(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        found => Ok(found?.len()),
    }
}
