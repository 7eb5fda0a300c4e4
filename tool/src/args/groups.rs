//! Command line arguments for clusters with many groups.

use std::str::FromStr;

use clap::Subcommand;
use lovebird::GroupLimits;

/// Option for commands that act on one group.
#[derive(Debug, clap::Args)]
pub(crate) struct GroupOption {
    /// The group, if the cluster has many: such as orders/17, directory, or 0 for the first state machine.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<String>,
}

/// Changes of the directory.
#[derive(Debug, Subcommand)]
pub(crate) enum GroupsCommand {
    /// Creates a name with new groups. Its number of groups can never change.
    Create(NewName),
    /// Deletes a name with all its groups and ALL THEIR DATA. The name can never be used again.
    Delete {
        /// The name.
        name: String,
        /// Confirm that all data of this name is erased on all nodes.
        #[arg(long)]
        destroy_data: bool,
    },
    /// Changes the limits of a name. The limits that you do not give stay as they are.
    #[command(group(clap::ArgGroup::new("limit").required(true).multiple(true)
        .args(["commands_per_second", "bytes_per_second", "state_bytes", "sessions"])))]
    Limit {
        /// The name.
        name: String,
        #[command(flatten)]
        limits: LimitOptions,
    },
    /// Starts groups again with an EMPTY state, after they were lost or have lost their majority for good.
    Recreate(Recreation),
    /// Lets a group that has lost its majority for good continue from its best replica.
    Revive {
        /// The groups, such as `orders/17` or `directory`.
        #[arg(value_name = "GROUP", required = true)]
        labels: Vec<String>,
        /// The nodes that are lost for good. They are removed from the cluster, and records that only they had are gone.
        #[arg(long, value_name = "ID,…", value_delimiter = ',')]
        lost: Vec<u64>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct NewName {
    /// The new name.
    pub(crate) name: String,
    /// The name under which the program has registered the state machine.
    #[arg(long, value_name = "NAME")]
    pub(crate) machine: String,
    /// Number of groups.
    #[arg(long, value_name = "N")]
    pub(crate) count: u32,
    /// Number of nodes that hold each group. By default, all nodes hold it.
    #[arg(long, value_name = "N")]
    pub(crate) replicas: Option<u32>,
    #[command(flatten)]
    pub(crate) limits: LimitOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Recreation {
    /// The groups, such as orders/17.
    #[arg(value_name = "GROUP", required_unless_present = "lost", conflicts_with = "lost")]
    pub(crate) groups: Vec<String>,
    /// Recreate all groups that a rescue or a restore has lost.
    #[arg(long)]
    pub(crate) lost: bool,
    /// Confirm that all data of these groups is given up, and that their remaining replicas are erased.
    #[arg(long)]
    pub(crate) destroy_data: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LimitOptions {
    /// Commands a second, for all groups of the name together; or `none`.
    #[arg(long, value_name = "N")]
    commands_per_second: Option<Limit>,
    /// Bytes of commands a second, for all groups together; or `none`.
    #[arg(long, value_name = "N")]
    bytes_per_second: Option<Limit>,
    /// Size of the state of all groups together; or `none`. A group that outgrows its equal part refuses all commands.
    #[arg(long, value_name = "N")]
    state_bytes: Option<Limit>,
    /// Open sessions in each group; or `none`.
    #[arg(long, value_name = "N")]
    sessions: Option<Limit>,
}

impl LimitOptions {
    /// Replaces the limits that the user has given, and keeps the others.
    pub(crate) fn applied_to(&self, before: GroupLimits) -> GroupLimits {
        let choose = |given: Option<Limit>, before| given.map_or(before, |limit| limit.0);
        GroupLimits {
            commands_per_second: choose(self.commands_per_second, before.commands_per_second),
            bytes_per_second: choose(self.bytes_per_second, before.bytes_per_second),
            state_bytes: choose(self.state_bytes, before.state_bytes),
            sessions: choose(self.sessions, before.sessions),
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
