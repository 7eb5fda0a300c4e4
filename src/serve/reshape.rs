//! The command `reshape`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use lovebird_transport::{GrpcTransport, Security};

use super::flags::GroupFlags;
use super::signals::shutdown_signal;
use super::{Outcome, Server};
use crate::feeds::{FeedOperator, FeedStatus, Kind, Mode};
use crate::reshape::Reshape;
use crate::security::Identities;
use crate::{NodeId, Operator, Service, Tls};

/// A client would have to add a parameter to its retry, which makes that another request.
const NO_KEYS: &str = "the server could not find the group of a retried command: implement `Keyed` for the commands and \
                       queries, and call `Server::groups`";

#[derive(Args)]
pub(super) struct ReshapeFlags {
    /// The --raft address of a node of the running cluster. Repeat the option to name several nodes.
    #[arg(long = "node", value_name = "ADDRESS", required_unless_present = "rehearse")]
    nodes: Vec<String>,
    /// An empty directory. It becomes the data directory of the new cluster's first node.
    #[arg(long, value_name = "DIR", required_unless_present_any = ["rehearse", "abort", "go_back"])]
    pub(super) data: Option<PathBuf>,
    #[command(flatten)]
    pub(super) groups: GroupFlags,
    /// The id of that node. The default is the lowest id in the old cluster.
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    id: Option<NodeId>,
    /// The address at which the other nodes will reach that node. The default is its address in the old cluster.
    #[arg(long, value_name = "ADDRESS", requires = "id")]
    address: Option<String>,
    /// Name of the cluster. It stays the same.
    #[arg(long, value_name = "NAME", required = false)]
    cluster: String,
    /// Only convert this backup of `lovebird export`, and delete the result. No cluster is asked.
    #[arg(long, value_name = "BACKUP", conflicts_with_all = ["abort", "go_back"])]
    rehearse: Option<PathBuf>,
    /// Let the old cluster continue after a reshape that was interrupted.
    #[arg(long, conflicts_with = "go_back")]
    abort: bool,
    /// Let the old cluster continue after a finished reshape. First stop the new cluster and delete its data.
    /// All commands that it has taken are lost. Keep the clients away until `lovebird feeds` shows no lost feed.
    #[arg(long)]
    go_back: bool,
    /// Go on even if a Kafka consumer group has not read all messages. It then never gets those.
    #[arg(long)]
    skip_kafka_messages: bool,
    /// Folder for temporary files, with room for about four times the data. The default is the folder around --data.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Time in seconds for which a step waits without progress, for example for a node or a feed.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u32).range(1..))]
    patience: u32,
    /// PEM file with the CAs of the cluster.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// PEM file with the certificate of an operator.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_key: Option<PathBuf>,
    /// File that maps SPIFFE ids or DNS names in certificates to Lovebird's roles.
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_identities: Option<PathBuf>,
}

impl ReshapeFlags {
    fn tls(&self) -> Outcome<Option<Tls>> {
        let (Some(ca), Some(certificate), Some(key)) = (&self.tls_ca, &self.tls_cert, &self.tls_key) else {
            return Ok(None);
        };
        let identities = self.tls_identities.as_ref().map(Identities::from_file).transpose()?;
        Ok(Some(Tls::from_files_with(ca, certificate, key, identities.unwrap_or_default())?))
    }
}

impl<S: Service> Server<S> {
    /// The reshape into this server's services and groups.
    pub(super) fn reshape(mut self, flags: &ReshapeFlags) -> Reshape {
        let id = flags.id.unwrap_or(0);
        let members = flags.address.iter().map(|address| (id, address));
        let mut builder = self
            .builder()
            .id(id)
            .members(members)
            .cluster(&flags.cluster)
            .data_dir(flags.data.clone().unwrap_or_default());
        if let Some(count) = flags.groups.replicas {
            builder = builder.replicas(count);
        }
        let has_keys = self.routing.is_keyed;
        let reshape =
            self.finish(builder).reshape().kafka(self.kafka_port()).unless((!has_keys).then_some(NO_KEYS));
        match self.routing.groups() {
            Some(name) => reshape.first_into(name),
            None => reshape,
        }
    }
}

pub(super) async fn run(mut reshape: Reshape, flags: ReshapeFlags) -> Outcome {
    reshape =
        reshape.patience(Duration::from_secs(flags.patience.into())).on_progress(|line| eprintln!("{line}"));
    if let Some(tls) = flags.tls()? {
        reshape = reshape.tls(tls);
    }
    if flags.skip_kafka_messages {
        reshape = reshape.skip_kafka_messages();
    }
    if let Some(folder) = &flags.scratch {
        reshape = reshape.scratch(folder);
    }
    let interrupted = shutdown_signal(false)?;
    tokio::select! {
        biased;
        () = interrupted => Err("interrupted. The old cluster may be stopped: repeat this command, or add --abort".into()),
        outcome = obey(reshape, &flags) => outcome,
    }
}

async fn obey(reshape: Reshape, flags: &ReshapeFlags) -> Outcome {
    if let Some(backup) = &flags.rehearse {
        println!("{}", reshape.rehearse(backup).await?);
    } else if flags.abort || flags.go_back {
        if flags.abort {
            reshape.abort(&flags.nodes).await?
        } else {
            reshape.go_back(&flags.nodes).await?
        }
        println!("The cluster takes commands.");
        if flags.go_back {
            advise_on_feeds(flags).await?;
        }
    } else {
        println!("{}", reshape.run(&flags.nodes).await?);
        let groups = flags.groups.groups.map(|count| format!("--groups {count} and ")).unwrap_or_default();
        println!(
            "Stop all old nodes before you start a new one, and keep their data until the new cluster works. Then start this program on all nodes \
             with {groups}--auto-join: that node on {}, the others on empty data directories.",
            flags.data.clone().unwrap_or_default().display()
        );
    }
    Ok(())
}

/// Says which sinks may have items of the new cluster. The target of a link has gone back together with its source.
async fn advise_on_feeds(flags: &ReshapeFlags) -> Outcome {
    let transport = GrpcTransport::with_security(flags.tls()?.map_or(Security::Plaintext, Security::Tls));
    let operator = Operator::over(&transport, flags.nodes.clone());
    let feeds = match FeedOperator::new(&operator).status().await {
        Ok(feeds) => feeds,
        // The cluster has gone back, so the command has succeeded.
        Err(error) => {
            println!(
                "Its feeds cannot be listed: {error}. If it has any, follow \"Go back\" in `lovebird::guide::growing` before \
                 the clients return. Do not reset links."
            );
            return Ok(());
        }
    };
    let needs_reset = |feed: &&FeedStatus| feed.kind == Kind::ExactlyOnce && feed.mode != Mode::Removed;
    let resets: Vec<String> = feeds
        .iter()
        .filter(needs_reset)
        .map(|feed| format!("  lovebird feeds reset {} --from now --even-healthy", feed.name))
        .collect();
    if resets.is_empty() {
        println!("No exactly-once feed has a sink that needs a reset.");
    } else {
        println!(
            "Before the clients return, remove the new cluster's items from the sinks of these feeds, and reset them, even if \
             they are not lost. That skips the records that they have not delivered, also those of timers and sources.\n\
             If one of them is a load that mirrors a table, reset it with `--from state --even-healthy`, and leave its rows to the load. \
             For the others, run:\n{}",
            resets.join("\n")
        );
    }
    if feeds.iter().any(|feed| matches!(feed.kind, Kind::Link(_))) {
        println!(
            "Do not reset links: they continue by themselves, and would lose the commands that are under way."
        );
    }
    for view in feeds.iter().filter(|feed| feed.kind == Kind::View) {
        println!(
            "If a sink of the view {} has rows of the new cluster, empty it while its node is stopped.",
            view.name
        );
    }
    Ok(())
}
