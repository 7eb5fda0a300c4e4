//! The flags of a node, and the settings that they stand for.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use lovebird_core::session::EXPIRY_MS_MAX;

use super::Outcome;
use super::discovery::DnsFlags;
use super::failed_records::FailedRecordFlags;
use super::kafka::KafkaFlags;
use super::origins::OriginFlag;
use crate::clients::ClientOptions;
use crate::security::Identities;
use crate::settings::Config;
use crate::shards::directory::GROUPS_MAX;
use crate::{NodeBuilder, NodeId, Service, Tls};

#[derive(Args)]
pub(super) struct NodeFlags {
    /// This node's id, which must be at least 1.
    #[arg(long, required_unless_present = "dns", conflicts_with = "dns")]
    id: Option<NodeId>,
    /// Directory for the node's log and snapshots.
    #[arg(long, value_name = "DIR")]
    pub(super) data: PathBuf,
    /// Address on which this node listens for HTTP clients.
    #[arg(long, value_name = "ADDRESS")]
    pub(super) http: SocketAddr,
    /// Address on which this node listens for the other nodes, Rust clients and the `lovebird` tool.
    #[arg(long, value_name = "ADDRESS")]
    raft: SocketAddr,
    /// Id and address of an initial member. Give this option once for each initial member, including this node.
    #[arg(long = "peer", value_name = "ID=ADDRESS", value_parser = peer, required_unless_present_any = ["join", "dns"], conflicts_with = "dns")]
    peers: Vec<(NodeId, String)>,
    /// Join a running cluster through the node at this address, instead of using --peer. Repeat the option to
    /// name several nodes. The new node waits until an operator adds it to the cluster.
    #[arg(long, value_name = "ADDRESS", conflicts_with = "peers")]
    join: Vec<String>,
    #[command(flatten)]
    discovery: DnsFlags,
    /// Use this option if the node's disk is lost. If the data directory is empty, the node rejoins the cluster under its old id. It
    /// refuses to start while a shard needs its former disk for a majority.
    #[arg(long)]
    replace: bool,
    /// Like --replace, but without its check. The cluster gives up all records that are only on the former disk.
    #[arg(long)]
    replace_risking_loss: bool,
    /// Turn off the automatic repair of corrupt files and replicas. You must then run `lovebird repair`
    /// yourself.
    #[arg(long)]
    no_repair: bool,
    /// Serve although this build changes results that the former build has acknowledged. The node's message names the number, which
    /// accepts only this one change.
    #[arg(long, value_name = "FORMER_BUILD")]
    accept_changed_history: Option<u64>,
    #[command(flatten)]
    pub(super) failures: FailedRecordFlags,
    /// PEM file with the CAs that this node trusts.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub(super) tls_ca: Option<PathBuf>,
    /// PEM file with this node's certificate. In this path and in that of --tls-key, {id} is replaced by the
    /// node's id. On SIGHUP, the node reloads the CAs, the certificate and the key.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM file with this node's private key.
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_key: Option<PathBuf>,
    /// File that maps SPIFFE ids or DNS names in certificates to Lovebird's roles. An example line is
    /// `*.example.org lovebird://CLUSTER/client/*`.
    #[arg(long, value_name = "FILE", requires = "tls_ca")]
    tls_identities: Option<PathBuf>,
    /// Accept connections without TLS on the --raft address, even if it is not loopback. Anybody who can
    /// reach that address can then read and destroy the data.
    #[arg(long)]
    insecure: bool,
    /// Accept requests without TLS on the --http address, even if it is not loopback, or if the node has a
    /// certificate. Anybody who can reach that address can then read and change the data.
    #[arg(long)]
    pub(super) insecure_http: bool,
    /// Maximum size of an HTTP request body, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 20, value_parser = value_parser!(u32).range(1..=64 << 20))]
    pub(super) body_bytes: u32,
    /// Maximum number of open HTTP connections. A further client replaces an idle connection, or waits.
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u16).range(1..))]
    pub(super) http_connections: u16,
    /// Maximum number of further HTTP connections that wait for an event. The limit on open files may allow fewer.
    #[arg(long, value_name = "N", default_value_t = 16_384)]
    pub(super) http_waiters: u32,
    /// Name of the cluster. It must be the same on all nodes.
    #[arg(long, value_name = "NAME", required = false)]
    cluster: String,
    #[command(flatten)]
    pub(super) groups: GroupFlags,
    /// Take a snapshot when the log has grown by this number of records. --snapshot-bytes may cause an earlier snapshot.
    /// Without either flag, a large state has its snapshots less often [default: 100000].
    #[arg(long, value_name = "RECORDS")]
    snapshot_records: Option<u64>,
    /// Take a snapshot when the log has grown by this number of bytes. --snapshot-records may cause an earlier snapshot [default: 67108864].
    #[arg(long, value_name = "BYTES")]
    snapshot_bytes: Option<u64>,
    /// While this node is the leader, fetch snapshots from the followers instead of taking them here. The
    /// value is the timeout for each follower, in milliseconds.
    #[arg(long, value_name = "MS")]
    fetch_snapshots_ms: Option<u64>,
    /// Number of old records that the log keeps after a snapshot, so that slow followers can catch up from
    /// the log.
    /// Without this flag and --keep-bytes, the log of a large state also stays for a member that is away [default: 10000].
    #[arg(long, value_name = "RECORDS")]
    keep_records: Option<u64>,
    /// Maximum size in bytes of the old records that the log keeps after a snapshot [default: 268435456].
    #[arg(long, value_name = "BYTES")]
    keep_bytes: Option<u64>,
    /// Maximum total size of the logs of all shards on this node, in bytes. The default is 2 GiB, but it does
    /// not apply if other flags ask for a longer log.
    #[arg(long, value_name = "BYTES")]
    log_budget: Option<u64>,
    /// Keep old snapshots and records for this many hours, so that you can query past states. Without this
    /// option, the history begins at the newest snapshot.
    #[arg(long, value_name = "HOURS")]
    history_hours: Option<u32>,
    /// Maximum size of the history that --history-hours keeps, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1 << 30, requires = "history_hours")]
    history_bytes: u64,
    /// Compare the replicas' whole states at this interval, counted in records. Nodes with different values
    /// compare only at the common multiples.
    #[arg(long, value_name = "RECORDS", value_parser = clap::value_parser!(u64).range(1..))]
    audit_states_every: Option<u64>,
    /// Interval of the leader's heartbeats in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = millis(Config::default().heartbeat))]
    heartbeat_ms: u64,
    /// Election timeout in milliseconds. If the leader sends nothing for one and a half to two election timeouts, the other nodes elect a
    /// new leader.
    #[arg(long, value_name = "MS", default_value_t = millis(Config::default().election))]
    election_ms: u64,
    /// Time in milliseconds after which a plain Idempotency-Key expires. Numbered keys (NAME/NUMBER) expire
    /// when their NAME has been unused for this long.
    #[arg(long, value_name = "MS", default_value_t = millis(Config::default().client.key_expiry))]
    key_expiry_ms: u64,
    /// Memory for the idempotency keys of all shards on this node, in MiB. The default is an eighth of the memory of the machine or
    /// container.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    key_memory_mib: Option<u32>,
    /// Delete the node's existing data before starting. The node refuses to delete a directory that is not a
    /// Lovebird data directory.
    #[arg(long)]
    pub(super) fresh: bool,
    /// Stop when standard input is closed. Standard input must be a pipe. The launcher uses this option, so that the nodes stop even if the
    /// launcher is killed.
    #[arg(long, hide = true)]
    pub(super) until_stdin_ends: bool,
    #[command(flatten)]
    pub(super) kafka: KafkaFlags,
    #[arg(skip)]
    pub(super) joins_automatically: bool,
    #[arg(skip)]
    pub(super) is_recommended: bool,
    /// Whether `key_expiry_ms` was given, and is not just the default.
    #[arg(skip)]
    pub(super) has_key_expiry: bool,
    #[command(flatten)]
    pub(super) origins: OriginFlag,
    /// The zone of this node, such as its availability zone or its rack. The cluster spreads the replicas of
    /// each shard over the zones. Give this option to all nodes.
    #[arg(long, value_name = "NAME")]
    zone: Option<String>,
    /// Keep the leaders in this zone while it has healthy nodes. Choose the zone nearest to the callers. Give all
    /// nodes the same value, and each its own --zone.
    #[arg(long, value_name = "NAME")]
    leader_zone: Option<String>,
}

#[derive(Args, Clone, Copy)]
pub(super) struct GroupFlags {
    /// Split the service into this many shards. The number must be the same on all nodes. Once the
    /// cluster has data, only the command `reshape` changes it.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=i64::from(GROUPS_MAX)))]
    pub(super) groups: Option<u32>,
    /// Store each shard on this many nodes (the replication factor), instead of on all nodes. The option has
    /// no effect on shards that already exist.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) replicas: Option<u32>,
}

#[derive(Args)]
pub(super) struct RecommendedFlag {
    /// Use the recommended tuning: elect a new leader sooner. Give this option to all nodes.
    #[arg(long)]
    pub(super) recommended: bool,
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

fn peer(text: &str) -> Result<(NodeId, String), String> {
    let (id, address) = text.split_once('=').ok_or("expected ID=HOST:PORT, such as 1=127.0.0.1:7001")?;
    let id = id.parse().map_err(|_| "expected a number as the id")?;
    if address.contains(|c: char| c.is_whitespace() || "=,;/\"'".contains(c)) {
        return Err("expected one ID=HOST:PORT: repeat the flag, or put commas into its variable".to_owned());
    }
    if address.rsplit_once(':').is_none_or(|(host, port)| host.is_empty() || port.parse::<u16>().is_err()) {
        return Err("expected HOST:PORT as the address, such as 127.0.0.1:7001".to_owned());
    }
    Ok((id, address.to_owned()))
}

impl NodeFlags {
    /// Names the flags that do not do what their writer expects.
    pub(super) fn warn(&self) {
        if self.key_expiry_ms != self.key_expiry_ms() {
            tracing::warn!(
                "--key-expiry-ms must be from 1 to {EXPIRY_MS_MAX}, so the node uses {}",
                self.key_expiry_ms()
            );
        }
        self.kafka.warn();
    }

    /// Refuses to create a data directory whose path was meant for a shell. It would not be on the intended volume.
    pub(super) fn check_data(&self) -> Outcome {
        let data = self.data.to_string_lossy();
        if !data.starts_with(['~', '\'', '%']) && !data.contains(['$', '"', '“']) {
            return Ok(());
        }
        if !self.data.try_exists()? {
            return Err(
                "no shell has expanded or unquoted --data: write the path out. If you mean exactly this name, create the directory"
                    .into(),
            );
        }
        let path = std::path::absolute(&self.data).unwrap_or_default();
        tracing::warn!("no shell has expanded or unquoted --data, so the data is in {}", path.display());
        Ok(())
    }

    /// People write 0 for "never".
    pub(super) fn key_expiry_ms(&self) -> u64 {
        if self.key_expiry_ms == 0 { EXPIRY_MS_MAX } else { self.key_expiry_ms.min(EXPIRY_MS_MAX) }
    }

    pub(super) fn id(&self) -> Outcome<NodeId> {
        match self.discovery.dns(self.raft.port()) {
            Some(dns) => Ok(dns.node_id()?),
            None => Ok(self.id.unwrap_or(0)),
        }
    }

    /// Tells the builder the node's id, and how it finds the other nodes.
    pub(super) fn place<S: Service>(&self, mut builder: NodeBuilder<S>, has_groups: bool) -> NodeBuilder<S> {
        let dns = self.discovery.dns(self.raft.port());
        // Where no operator adds a node, none would move groups to it.
        if has_groups && (dns.is_some() || self.joins_automatically) {
            builder = builder.rebalance_automatically();
        }
        if self.joins_automatically {
            builder = builder.auto_join();
        }
        builder = builder.join(&self.join);
        match dns {
            Some(dns) => builder.dns(dns),
            None => builder.id(self.id.unwrap_or(0)).members(self.peers.clone()),
        }
    }

    pub(super) fn tls(&self, id: NodeId) -> Outcome<Option<Tls>> {
        let (Some(ca), Some(certificate), Some(key)) = (&self.tls_ca, &self.tls_cert, &self.tls_key) else {
            return Ok(None);
        };
        let own = |file: &PathBuf| {
            file.to_str().map_or(file.clone(), |file| file.replace("{id}", &id.to_string()).into())
        };
        let identities = self.tls_identities.as_ref().map(Identities::from_file).transpose()?;
        Ok(Some(Tls::from_files_with(ca, own(certificate), own(key), identities.unwrap_or_default())?))
    }

    pub(super) fn apply<S: Service>(&self, builder: NodeBuilder<S>, tls: Option<Tls>) -> NodeBuilder<S> {
        let client_options =
            ClientOptions::default().with_key_expiry(Duration::from_millis(self.key_expiry_ms()));
        let mut builder = builder
            .client_options(client_options)
            .cluster(&self.cluster)
            .listen(self.raft.to_string())
            .data_dir(&self.data)
            .heartbeat(Duration::from_millis(self.heartbeat_ms))
            .election_timeout(Duration::from_millis(self.election_ms));
        if self.snapshot_records.or(self.snapshot_bytes).is_some() {
            let usual = Config::default();
            builder = builder.snapshot_every(
                self.snapshot_records.unwrap_or(usual.snapshot_records),
                self.snapshot_bytes.unwrap_or(usual.snapshot_bytes),
            );
        }
        if let Some(records) = self.keep_records {
            builder = builder.keep_records(records);
        }
        if let Some(bytes) = self.keep_bytes {
            builder = builder.keep_bytes(bytes);
        }
        if let Some(mib) = self.key_memory_mib {
            builder = builder.key_memory(u64::from(mib) << 20);
        }
        if let Some(bytes) = self.log_budget {
            builder = builder.log_budget(bytes);
        }
        if let Some(timeout_ms) = self.fetch_snapshots_ms {
            builder = builder.leave_snapshots_to_followers(Duration::from_millis(timeout_ms));
        }
        if let Some(hours) = self.history_hours {
            builder = builder.keep(Duration::from_hours(hours.into()), self.history_bytes, u64::MAX);
        }
        if let Some(records) = self.audit_states_every {
            builder = builder.audit_states_every(records);
        }
        if self.is_recommended {
            builder = builder.recommended();
        }
        if self.no_repair {
            builder = builder.no_repair();
        }
        if let Some(former_build) = self.accept_changed_history {
            builder = builder.accept_changed_history(former_build);
        }
        if self.replace {
            builder = builder.replace();
        }
        if self.replace_risking_loss {
            builder = builder.replace_risking_loss();
        }
        if let Some(tls) = tls {
            builder = builder.tls(tls);
        }
        if self.insecure {
            builder = builder.insecure();
        }
        if let Some(zone) = &self.zone {
            builder = builder.zone(zone);
        }
        if let Some(zone) = &self.leader_zone {
            builder = builder.leader_zone(zone);
        }
        if let Some(count) = self.groups.replicas {
            builder = builder.replicas(count);
        }
        builder
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_an_id_and_an_address() {
        for address in ["127.0.0.1:7001", "node-2.example:7001", "[::1]:7001"] {
            assert_eq!(peer(&format!("2={address}")), Ok((2, address.to_owned())));
        }
        for text in [
            "",
            "1",
            "127.0.0.1:7001",
            "x=127.0.0.1:7001",
            "1=",
            "1=host",
            "1=:7001",
            "1=host:70000",
            "1=a:1 2=b:2",
            "1=a:1,2=b:2",
            "1=http://a:1",
        ] {
            assert!(peer(text).is_err(), "{text:?} must not parse as a peer");
        }
    }
}
