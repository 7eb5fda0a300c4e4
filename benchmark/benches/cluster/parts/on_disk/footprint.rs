//! The memory and the disk space of a cluster's nodes at rest.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use lovebird_benchmark::{Goal, mebibytes};
use serde::Serialize;

use crate::process::peak_bytes;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::on_disk::DiskCluster;

/// Goal for all files beside the store: the defaults of `NodeBuilder::keep_bytes` and `NodeBuilder::snapshot_every` together.
const OTHER_BYTES_MAX: u64 = (256 + 64) << 20;

/// Time for the nodes to delete files. A leader keeps an image for a while, in case its transfer must resume.
const TIDY_MAX: Duration = Duration::from_secs(120);

/// Each field has the highest value of all nodes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Footprint {
    /// The peak of the resident memory since the process started.
    pub(super) memory_bytes: u64,
    pub(super) store_bytes: u64,
    /// The log, the checkpoints and any image.
    pub(super) other_bytes: u64,
}

impl Footprint {
    pub(super) async fn at_rest(cluster: &DiskCluster, scale: &Scale) -> Outcome<Footprint> {
        let begun = Instant::now();
        loop {
            tokio::time::sleep(scale.on_disk.rest).await;
            let mut most = Footprint::default();
            for (place, process) in cluster.processes().into_iter().enumerate() {
                let data = cluster.data(place);
                let store_bytes = allocated_bytes(&data.join("stores"));
                let all_bytes = allocated_bytes(&data) + deleted_bytes(process);
                most.memory_bytes = most.memory_bytes.max(peak_bytes(process)?);
                most.store_bytes = most.store_bytes.max(store_bytes);
                most.other_bytes = most.other_bytes.max(all_bytes.saturating_sub(store_bytes));
            }
            if most.other_bytes <= OTHER_BYTES_MAX || begun.elapsed() > TIDY_MAX {
                return Ok(most);
            }
        }
    }

    /// Memory, store and other files.
    pub(super) fn cells(&self) -> [String; 3] {
        [self.memory_bytes, self.store_bytes, self.other_bytes].map(|bytes| mebibytes(bytes as f64))
    }

    pub(super) fn disk_goal(&self, figure: String) -> Goal {
        let [_, store, other] = self.cells();
        Goal {
            figure,
            goal: format!("the store, plus at most {}", mebibytes(OTHER_BYTES_MAX as f64)),
            measured: format!("{store}, plus {other}"),
            met: self.other_bytes <= OTHER_BYTES_MAX,
        }
    }
}

fn allocated_bytes(dir: &Path) -> u64 {
    entries(dir)
        .map(|(path, file)| if file.is_dir() { allocated_bytes(&path) } else { bytes_of(&file) })
        .sum()
}

/// A deleted file keeps its space for as long as a process has it open.
fn deleted_bytes(process: u32) -> u64 {
    let open = PathBuf::from(format!("/proc/{process}/fd"));
    let deleted = entries(&open).filter(|(_, file)| file.nlink() == 0);
    deleted.map(|(_, file)| (file.ino(), bytes_of(&file))).collect::<BTreeMap<_, _>>().values().sum()
}

fn bytes_of(file: &Metadata) -> u64 {
    file.blocks() * 512
}

/// Follows links, and skips what a node deletes meanwhile.
fn entries(dir: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter_map(|path| fs::metadata(&path).ok().map(|file| (path, file)))
}
