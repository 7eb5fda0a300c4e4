//! The flag `--auto-join`, and the command `init`, which lets a new cluster form.

use std::path::PathBuf;

use clap::Args;

use crate::builder::init_cluster;

#[derive(Args)]
pub(super) struct AutoJoinFlag {
    /// Find the cluster automatically, so that the same settings work after a restore, a rescue or a lost disk.
    /// A node with an empty data directory waits for a running cluster, and joins it as a voter. A new cluster
    /// forms only after the command `init`. Give this option to all nodes.
    #[arg(long)]
    pub(super) auto_join: bool,
}

#[derive(Args)]
pub(super) struct InitFlags {
    /// The data directory of the first node, which is the initial member with the lowest id.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
}

impl InitFlags {
    /// Leaves the request in the data directory, and ends the process.
    pub(super) fn run(self, program: &str) -> ! {
        if let Err(error) = init_cluster(&self.data) {
            eprintln!("{program}: {error}");
            std::process::exit(1);
        }
        println!(
            "If {} belongs to the first node, a new cluster forms as soon as all initial nodes run, unless a node has data.",
            self.data.display()
        );
        std::process::exit(0)
    }
}
