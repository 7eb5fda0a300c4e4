//! Command line arguments.

mod drain;
mod feeds;
mod repair;
mod skip;
mod groups;
mod jobs;
mod keys;
mod archive;
mod until;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use lovebird::NodeId;
use lovebird::operations::MembershipVersion;
use lovebird::shards::directory::MOVES_AT_ONCE;
use lovebird_core::format::identity::ClusterId;

use crate::output::Format;
pub(crate) use archive::{Backups, Follow, FromArchive};
pub(crate) use drain::Drain;
pub(crate) use feeds::{Beginning, FeedsCommand};
pub(crate) use groups::{GroupOption, GroupsCommand, NewName, Recreation};
pub(crate) use jobs::{JobVersion, JobsCommand};
pub(crate) use keys::Keys;
pub(crate) use repair::Repair;
pub(crate) use skip::Skip;

const EXIT_CODES: &str =
    "Exit codes: 0 success; 1 failure, with the reason on the standard error; 2 wrong command line.";

/// Inspects and administers a Lovebird cluster.
///
/// Give the address of any node with --node; the tool finds the leader by itself. It is safe to repeat a
/// membership change, because the cluster does not make the same change twice.
#[derive(Debug, Parser)]
#[command(name = "lovebird", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) options: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// Options for reaching the cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct GlobalOptions {
    /// Address of a node, HOST:PORT. Repeat the option to name several nodes. If one node does not answer, the tool asks the next one.
    #[arg(long = "node", value_name = "ADDRESS", global = true, value_parser = address)]
    pub(crate) nodes: Vec<String>,
    /// Print JSON, one object per line. Objects with a `progress` field may come before the result.
    #[arg(long, global = true)]
    json: bool,
    /// Keep retrying after temporary failures for this many seconds.
    #[arg(long = "patience", value_name = "SECONDS", global = true, default_value_t = 30)]
    timeout_seconds: u32,
    /// PEM file with the CAs of the cluster.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// PEM file with the operator's certificate.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM file with the operator's private key.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) tls_key: Option<PathBuf>,
    /// File that maps SPIFFE ids or DNS names in certificates to Lovebird's roles.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) tls_identities: Option<PathBuf>,
}

impl GlobalOptions {
    pub(crate) fn format(&self) -> Format {
        if self.json { Format::Json } else { Format::Text }
    }

    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds.into())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Online(Online),
    #[command(flatten)]
    Offline(Offline),
    /// Creates a certificate authority (CA) and certificates for trying out TLS. If the output directory
    /// already has a CA from this command, that CA signs the new certificates.
    Certificates(CertificateOptions),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertificateOptions {
    /// Name of the cluster.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) cluster: String,
    /// Node ids, separated by commas.
    #[arg(long = "nodes", value_name = "ID,…", value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(required_unless_present_any = ["clients", "operators"])]
    pub(crate) node_ids: Vec<NodeId>,
    /// Names of clients, separated by commas.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = name)]
    pub(crate) clients: Vec<String>,
    /// Names of operators, separated by commas.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = name)]
    pub(crate) operators: Vec<String>,
    /// Host names and IP addresses to put into the nodes' certificates, for clients such as curl that verify
    /// them. Write ID=HOST for a name that belongs to only one node.
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', value_parser = crate::certificates::host)]
    #[arg(default_value = "localhost,127.0.0.1,::1")]
    pub(crate) hosts: Vec<(Option<NodeId>, String)>,
    /// Directory to which the certificates and keys are written.
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Days until the certificates expire.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
}

/// Commands for the data directory of a stopped node.
#[derive(Debug, Subcommand)]
pub(crate) enum Offline {
    /// Lets a new, empty cluster form. Run this once, for the initial member with the lowest id, as the system
    /// user that runs the node. The node may already be waiting.
    Init {
        /// The data directory of that node. It must be empty or not exist.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
    /// Recovers a cluster from the surviving disks after it has permanently lost its quorum. Stop all nodes
    /// first.
    ///
    /// The command shows the state of each disk and the records that may be lost, and asks for confirmation.
    /// It then merges the intact parts of all data directories into a new cluster of one node. The new
    /// cluster gets a new id, so that the lost nodes cannot rejoin. They stop for good when they meet it.
    Rescue {
        /// Data directory of a surviving node. Repeat the option for every surviving directory, including
        /// corrupt ones.
        #[arg(long, value_name = "DIR", required = true)]
        data: Vec<PathBuf>,
        /// Do a dry run, which shows the state of the disks and changes nothing.
        #[arg(long = "look", conflicts_with = "confirm")]
        dry_run: bool,
        /// Continue even if a log entry has no intact copy. That entry and all later records of its Raft
        /// group are lost.
        #[arg(long)]
        cut_at_damage: bool,
        /// Skip the confirmation prompt by giving the name of the cluster.
        #[arg(long, value_name = "NAME")]
        confirm: Option<String>,
        #[command(flatten)]
        succession: Succession,
    },
    /// Lets a node start again on a data directory that has retired after a restore or a rescue. Stop the new cluster
    /// first, or the node retires again.
    Unretire {
        /// The data directory.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
    },
    /// Extracts the database from a backup of a service that keeps its state on disk. If the service uses
    /// SQLite, you can open the result with `sqlite3`.
    Unpack {
        /// A file that `export` has written.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The database file to create.
        #[arg(value_name = "DATABASE")]
        database: PathBuf,
        /// Overwrite DATABASE if it exists.
        #[arg(long)]
        force: bool,
    },
    /// Lists the backups and the restore points in a folder or in S3. With --check, the command verifies them.
    Backups(Backups),
    /// Creates the data directory for a new one-node cluster from a backup or an archive that `export` has
    /// written. Without --retire-old, the cluster is a trial, which keeps away from other systems until you run
    /// `lovebird declare-real`.
    Import {
        /// The backup file, the backup folder, or the archive: a folder or s3://BUCKET/PREFIX.
        #[arg(value_name = "PLACE")]
        file: PathBuf,
        #[command(flatten)]
        archive: FromArchive,
        /// Restore a sharded cluster even if its backup is incomplete. Every shard whose file is missing is
        /// lost.
        #[arg(long)]
        lose_missing_groups: bool,
        /// The data directory. It must be empty or not exist.
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Name of the new cluster.
        #[arg(long, value_name = "NAME")]
        cluster: String,
        /// Id of the node that will use the data directory.
        #[arg(long, value_name = "ID")]
        id: NodeId,
        /// Address at which the other nodes will reach this node.
        #[arg(long, value_name = "ADDRESS", value_parser = address)]
        address: String,
        /// The replication model, which must match that of the cluster from which the backup was made. An
        /// archive knows its model, and does not need this option.
        #[arg(long, value_enum, default_value_t = ServiceModel::StateMachine)]
        model: ServiceModel,
        #[command(flatten)]
        succession: Succession,
    },
}

/// Says whether a new cluster takes the place of an old one.
#[derive(Debug, clap::Args)]
pub(crate) struct Succession {
    /// Make each node of the old cluster stop for good when it meets the new one. Without this, an import makes a trial,
    /// and the rescue of a trial stays one. Any other rescue needs no such option.
    /// Give an id, as `lovebird status --json` shows it, to name another cluster than the one that the data comes
    /// from.
    #[arg(long, value_name = "CLUSTER_ID", num_args = 0..=1, require_equals = true, value_parser = cluster_id)]
    pub(crate) retire_old: Option<Option<ClusterId>>,
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    id.map(ClusterId).ok_or("expected 16 hexadecimal digits, such as c87675f832109b13")
}

/// Service model, which decides what the log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServiceModel {
    /// The log holds the clients' commands.
    StateMachine,
    /// The log holds the commands that the primary made from the clients' requests.
    PrimaryBackup,
}

/// Commands for a running cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum Online {
    /// Shows the status of each given node, and of the leader.
    Status(GroupOption),
    /// Serves a web page with a live view of the cluster, until you press Ctrl-C.
    Dashboard {
        /// Address on which to serve the page.
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:9000")]
        listen: SocketAddr,
        /// Allow a --listen address other than loopback, and accept requests for any host name. The page has
        /// no authentication.
        #[arg(long)]
        insecure: bool,
    },
    /// Shows a live view of the cluster in the terminal, until you press Ctrl-C.
    Top {
        /// Print the view once, and exit. The command fails only if no node answers.
        #[arg(long)]
        once: bool,
    },
    /// Lists the members, with their roles and their replication progress.
    Members(GroupOption),
    /// Lists the sharded services, the distribution of their shards over the nodes, and the shards that need
    /// attention. The subcommands manage services and recover shards.
    Groups {
        /// List all shards of this service, or a single shard such as orders/17.
        #[arg(value_name = "NAME")]
        selection: Option<String>,
        /// List all shards of all services.
        #[arg(long, conflicts_with = "selection")]
        all: bool,
        #[command(subcommand)]
        change: Option<GroupsCommand>,
    },
    /// Shows the progress of each feed in each source shard. The subcommands pause, resume, reset or remove a
    /// feed, or skip a record. A source, which reads an outside system, counts as a feed.
    Feeds {
        #[command(subcommand)]
        change: Option<FeedsCommand>,
    },
    /// Shows the progress of each version of each stream job. The subcommands start, compare, switch and
    /// delete versions.
    Jobs {
        #[command(subcommand)]
        change: Option<JobsCommand>,
    },
    /// Spreads replicas and leaders evenly over the nodes, and waits until they have moved. If you interrupt
    /// the command, the cluster continues to rebalance.
    Rebalance {
        /// Maximum number of shards that move at the same time.
        #[arg(long, value_name = "N", default_value_t = MOVES_AT_ONCE, value_parser = clap::value_parser!(u32).range(1..))]
        at_once: u32,
        /// Cancel the rebalance. Moves that are already in progress still finish.
        #[arg(long, conflicts_with = "at_once")]
        stop: bool,
    },
    /// Adds a node that was started with --join. The node becomes a voter once it has caught up with the log.
    Add {
        /// Node id, and the address at which the other nodes reach it.
        #[arg(value_name = "ID=ADDRESS")]
        member: NodeAddress,
        /// Add the node as a learner, which receives the log and answers reads, but does not vote.
        #[arg(long)]
        learner: bool,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Promotes a learner to a voter, once it has caught up with the log.
    Promote {
        /// Node id of the learner.
        #[arg(value_name = "ID")]
        node: NodeId,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Removes a node from the cluster, whether or not it is running. If the node is the leader, it first
    /// transfers its leadership.
    Remove {
        /// Node id of the member.
        #[arg(value_name = "ID")]
        node: NodeId,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Replaces one node by another in one step. To replace only the disk of a node, give the same node id twice.
    Replace {
        /// Node id of the member to replace.
        #[arg(value_name = "OLD")]
        old: NodeId,
        /// Id of the new node, and the address at which the other nodes reach it.
        #[arg(value_name = "ID=ADDRESS")]
        member: NodeAddress,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Changes the address at which the other nodes reach a member.
    Move {
        /// Node id of the member, and its new address.
        #[arg(value_name = "ID=ADDRESS")]
        member: NodeAddress,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Replaces the set of voters with the given members, in one step. Any voter that you do not list is
    /// removed from the cluster.
    Voters {
        /// Node ids, separated by commas.
        #[arg(value_name = "ID,ID,…", value_delimiter = ',', required = true)]
        voters: Vec<NodeId>,
        #[command(flatten)]
        expect: ExpectedVersion,
    },
    /// Transfers leadership to another node. Clients see no errors during the transfer.
    Transfer {
        /// Node id of the next leader. Without an id, the cluster chooses the most suitable node.
        #[arg(value_name = "ID")]
        node: Option<NodeId>,
        #[command(flatten)]
        group: GroupOption,
    },
    /// Prepares nodes or a zone for a stop. The command fails unless every Raft group keeps a healthy majority
    /// without them. It then moves all leaderships away, and keeps them away until the nodes restart.
    Drain(Drain),
    /// Shows the active service and library versions, and the versions that each member supports. The options
    /// set or remove a version pin, which keeps the cluster from activating a newer version.
    Versions {
        /// Pin the service at version N or below, so that you can still roll back to the old build after an
        /// upgrade.
        #[arg(long, value_name = "N", conflicts_with = "release", value_parser = clap::value_parser!(u32).range(1..))]
        hold: Option<u32>,
        /// Remove the version pin. The cluster then activates the newest versions that all members support,
        /// which cannot be undone.
        #[arg(long)]
        release: bool,
        /// The Raft group to act on, such as orders/17, `directory` or 0. Give the name of a sharded service
        /// to select all its shards. Each Raft group has its own version pin.
        #[arg(long, value_name = "GROUP")]
        group: Option<String>,
        /// Act on all Raft groups of the cluster.
        #[arg(long, conflicts_with_all = ["group", "hold"])]
        all: bool,
        /// Pin every Raft group of the cluster at its currently active version.
        #[arg(long, conflicts_with_all = ["group", "hold", "release"])]
        hold_all: bool,
    },
    /// Shows the idempotency keys and the stored replies of each Raft group. The options raise their
    /// budgets. A budget never falls.
    Keys(Keys),
    /// Shows how far back each node keeps old snapshots and records, and lists the registered subscribers.
    History {
        /// Unregister this subscriber before showing the history.
        #[arg(long, value_name = "NAME")]
        forget: Option<String>,
        #[command(flatten)]
        group: GroupOption,
    },
    /// Finds the first record at which the replicas diverged. The report shows that record's command, the two
    /// conflicting replies, and the difference between the states.
    Audit(GroupOption),
    /// Rebuilds one replica from the other nodes, and moves its old data to the folder `aside/`. The node's
    /// other shards keep serving during the repair.
    Repair(Repair),
    /// Skips a record that the replicas cannot apply, or says why that is not safe. Without an index, the command
    /// lists the failed and the skipped records.
    Skip(Skip),
    /// Moves the cluster's clock (log time) forward to match the wall clocks of most voters. Timers that
    /// become due fire, and the deadlines of timed idempotency keys pass. You cannot undo this command.
    CorrectTime,
    /// Lets a cluster with nearly full disks accept commands for ten minutes, so that you can delete data.
    /// Stop your other writers first.
    UseReserve,
    /// Ends a trial restore for good. The cluster then sends to other systems, reads its sources and runs its
    /// leader's tasks. Stop the cluster that it replaces first.
    DeclareReal,
    /// Takes a snapshot now, on the first node that answers.
    Snapshot(GroupOption),
    /// Writes the state of one Raft group to FILE, and verifies that file. With --out, the command backs up
    /// the whole cluster instead. With --follow, it keeps an archive from which you can restore past moments.
    Export {
        /// The file to write. It has every command that was acknowledged before, and is named FILE.partial
        /// until it is complete and fsynced.
        #[arg(value_name = "FILE", required_unless_present_any = ["out", "follow"], conflicts_with_all = ["out", "every", "keep"])]
        file: Option<PathBuf>,
        /// Replace FILE if it exists.
        #[arg(long, conflicts_with = "out")]
        force: bool,
        /// Take the state of the first node that answers, even if it lacks acknowledged commands. This also works
        /// without a leader, and for a parked shard.
        #[arg(long, conflicts_with = "out")]
        allow_stale: bool,
        /// The Raft group to write to FILE, such as orders/17, `directory` or 0. In a sharded cluster, FILE
        /// requires this option.
        #[arg(long, value_name = "GROUP", conflicts_with = "out")]
        group: Option<String>,
        /// Directory in which to store backups, each under a new name. A backup includes all Raft groups, and
        /// is one instant of them. With --follow, this is the archive: a folder or s3://BUCKET/PREFIX.
        #[arg(long, value_name = "PLACE")]
        out: Option<PathBuf>,
        /// Make a backup at this interval, such as 30m or 1h, until you press Ctrl-C. With --follow, this is the
        /// interval of the restore points, by default 2s.
        #[arg(long, value_name = "TIME", value_parser = interval)]
        every: Option<Duration>,
        /// After each backup, keep only this many of the cluster's newest backups, and delete the rest. By
        /// default, no backup is deleted.
        #[arg(long, value_name = "COUNT")]
        keep: Option<std::num::NonZeroUsize>,
        #[command(flatten)]
        archive: Follow,
    },
}

impl Online {
    /// The value of `--group`, if it must name exactly one group.
    pub(crate) fn group(&self) -> Option<&str> {
        match self {
            Online::Status(option)
            | Online::Members(option)
            | Online::Snapshot(option)
            | Online::Audit(option)
            | Online::Repair(Repair { replica: option, .. })
            | Online::Skip(Skip { log: option, .. })
            | Online::History { group: option, .. }
            | Online::Transfer { group: option, .. } => option.group.as_deref(),
            Online::Export { group, .. } => group.as_deref(),
            Online::Versions { group, .. } => {
                group.as_deref().filter(|text| text.contains('/') || ["0", "directory"].contains(text))
            }
            _ => None,
        }
    }
}

/// Option for changes of the members.
#[derive(Debug, clap::Args)]
pub(crate) struct ExpectedVersion {
    /// Make the change only if the membership still has this version. `lovebird members` shows the current version.
    #[arg(long = "expect", value_name = "VERSION")]
    pub(crate) version: Option<MembershipVersion>,
}

/// A node id with an address, such as `4=127.0.0.1:7004`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeAddress {
    pub(crate) node: NodeId,
    pub(crate) address: String,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<NodeAddress, String> {
        let (id, at) = text.split_once('=').ok_or("expected ID=HOST:PORT, such as 4=127.0.0.1:7004")?;
        let node = id.parse().map_err(|_| format!("invalid node id {id:?}: expected a number"))?;
        Ok(NodeAddress { node, address: address(at)? })
    }
}

fn name(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| "expected letters, digits, and any of - _ . @".to_owned())
}

fn interval(text: &str) -> Result<Duration, String> {
    let parse = |(unit, ms)| Some(Duration::from_millis(ms) * text.strip_suffix(unit)?.parse::<u32>().ok()?);
    let units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let interval = units.into_iter().find_map(parse);
    interval
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "expected a time above zero, such as 90s, 30m, 1h or 1d".to_owned())
}

fn address(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        _ => Err(format!("invalid address {text:?}: expected HOST:PORT, such as 127.0.0.1:7001")),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn node_address_is_parsed() {
        let member = |node, address: &str| Ok(NodeAddress { node, address: address.to_owned() });
        assert_eq!("4=127.0.0.1:7004".parse(), member(4, "127.0.0.1:7004"));
        assert_eq!("5=node-5.example:7001".parse(), member(5, "node-5.example:7001"));
        assert_eq!("6=[::1]:7001".parse(), member(6, "[::1]:7001"));
        for text in ["", "4", "127.0.0.1:7004", "x=127.0.0.1:7004", "4=", "4=host", "4=:7001", "4=host:70000"]
        {
            assert!(text.parse::<NodeAddress>().is_err(), "{text:?} was read as a node and its address");
        }
    }

    #[test]
    fn options_work_before_and_after_the_command() {
        for line in ["lovebird --node a:1 --json members", "lovebird members --json --node a:1"] {
            let args = Args::try_parse_from(line.split(' ')).unwrap();
            assert_eq!(
                (args.options.nodes.as_slice(), args.options.json),
                (["a:1".to_owned()].as_slice(), true)
            );
        }
    }

    /// If a command has a field with the same name as a global option, clap ignores the global option.
    #[test]
    fn every_command_accepts_the_global_options() {
        let commands = [
            "status",
            "members",
            "add 4=d:4 --learner --expect 3.17",
            "promote 4 --expect 3.17",
            "remove 4 --expect 3.17",
            "replace 2 4=d:4 --expect 3.17",
            "move 4=d:4 --expect 3.17",
            "voters 1,2,3 --expect 3.17",
            "transfer",
            "transfer 2",
            "drain 1,2 --undo",
            "drain --zone east --check",
            "snapshot",
            "export file --force",
            "export --every 1h --keep 24 --out dir",
            "dashboard --listen 127.0.0.1:1",
            "top --once",
            "groups orders",
            "groups create eu --machine orders --count 4 --sessions 9",
            "groups limit eu --state-bytes none",
            "groups recreate eu/1 --destroy-data",
            "rebalance --at-once 2",
            "transfer 2 --group eu/1",
            "versions --all --release",
        ];
        for command in commands {
            let line = format!("lovebird {command} --node a:1 --node b:1 --json --patience 5");
            let args =
                Args::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
            assert_eq!(args.options.nodes, ["a:1", "b:1"], "{line}");
            assert_eq!(args.options.timeout(), Duration::from_secs(5), "{line}");
        }
    }
}
