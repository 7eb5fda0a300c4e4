//! Command line arguments for clusters with many groups.

use std::str::FromStr;

use clap::Subcommand;
use lovebird_core::format::directory::LimitChange;

/// Option for commands that act on one group.
#[derive(Debug, clap::Args)]
pub(crate) struct GroupOption {
    /// The Raft group to act on: a shard such as orders/17, `directory` for the placement catalog, or 0 for
    /// the unsharded service.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<String>,
}

/// Changes of the directory.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupsCommand {
    /// Creates a sharded service. Its number of shards is fixed.
    Create(NewName),
    /// Deletes a sharded service with all its shards and ALL THEIR DATA. Its name can never be used again.
    Delete {
        /// The name of the sharded service.
        name: String,
        /// Confirm that you want to erase all data of this service on all nodes.
        #[arg(long)]
        destroy_data: bool,
    },
    /// Changes the quotas of a sharded service. Quotas that you do not specify stay unchanged.
    #[command(group(clap::ArgGroup::new("limit").required(true).multiple(true)
        .args(["commands_per_second", "bytes_per_second", "state_bytes", "sessions"])))]
    Limit {
        /// The name of the sharded service.
        name: String,
        #[command(flatten)]
        limits: LimitOptions,
    },
    /// Recreates shards with an EMPTY state. Use it for shards that have permanently lost their quorum or all
    /// their replicas.
    Recreate(Recreation),
    /// Recovers a shard that has permanently lost its quorum. The shard continues from its most up-to-date
    /// surviving replica.
    Revive {
        /// The shards to recover, such as `orders/17`, or `directory` for the placement catalog.
        #[arg(value_name = "GROUP", required = true)]
        labels: Vec<String>,
        /// The ids of the permanently lost nodes. The command removes them from the cluster. Records that
        /// were stored only on those nodes are lost.
        #[arg(long, value_name = "ID,…", value_delimiter = ',')]
        lost: Vec<u64>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct NewName {
    /// The name of the new sharded service.
    pub(crate) name: String,
    /// The name under which the program has registered the state machine.
    #[arg(long, value_name = "NAME")]
    pub(crate) machine: String,
    /// Number of shards.
    #[arg(long, value_name = "N")]
    pub(crate) count: u32,
    /// Number of nodes that store each shard (the replication factor). By default, every node stores every
    /// shard.
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u32>,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Recreation {
    /// The shards to recreate, such as orders/17.
    #[arg(value_name = "GROUP", required_unless_present = "lost", conflicts_with = "lost")]
    pub(crate) groups: Vec<String>,
    /// Recreate every shard that did not survive a rescue or a restore.
    #[arg(long)]
    pub(crate) lost: bool,
    /// Confirm that you want to discard all data of these shards, and erase their remaining replicas.
    #[arg(long)]
    pub(crate) destroy_data: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LimitOptions {
    /// Maximum number of commands per second, summed over the service's shards. `none` removes the limit.
    #[arg(long, value_name = "N")]
    commands_per_second: Option<Limit>,
    /// Maximum bytes of commands per second, summed over the service's shards. `none` removes the limit.
    #[arg(long, value_name = "N")]
    bytes_per_second: Option<Limit>,
    /// Maximum size of the service's state in bytes, divided equally among its shards. A shard that exceeds
    /// its share rejects all commands. `none` removes the limit.
    #[arg(long, value_name = "N")]
    state_bytes: Option<Limit>,
    /// Maximum number of open client sessions in each shard. `none` removes the limit.
    #[arg(long, value_name = "N")]
    sessions: Option<Limit>,
}

impl LimitOptions {
    /// Replaces the limits that the user has given, and keeps the others.
    pub(crate) fn change(&self) -> LimitChange {
        LimitChange {
            commands_per_second: self.commands_per_second.map(|limit| limit.0),
            bytes_per_second: self.bytes_per_second.map(|limit| limit.0),
            state_bytes: self.state_bytes.map(|limit| limit.0),
            sessions: self.sessions.map(|limit| limit.0),
        }
    }
}

/// A limit, or `None` for no limit.
#[derive(Clone, Copy, Debug)]
struct Limit(Option<u64>);

impl FromStr for Limit {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Limit, Self::Err> {
        match text {
            "none" => Ok(Limit(None)),
            _ => text.parse().map(|limit| Limit(Some(limit))).map_err(|_| "expected a number, or `none`"),
        }
    }
}
