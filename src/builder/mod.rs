//! Builds a node from the default parts: log and snapshots on the local disk, and gRPC between nodes.

mod checks;
mod feeds;
mod groups;
mod history;
mod repair;
#[cfg(feature = "serve")]
mod server;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use lovebird_core::client::ClientOptions;
use lovebird_core::error::StartError;
use lovebird_core::format::directory::{FEEDS_NAME, KAFKA_NAME};
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::access::Extras;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::{GroupDefinition, Hosting};
use lovebird_core::node::{Node, Options, Parts};
use lovebird_core::ports::access::{Action, Authorizer, Caller, Denied};
use lovebird_core::ports::limits::Limits;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Endpoint, Health};
use lovebird_core::repair::Repairs;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::{Model, Service};
use lovebird_feeds::runner::{Plan, Runner};
use lovebird_storage::repair::{known_addresses, was_emptied};
use lovebird_storage::{Compression, DataDirectory, ExpectedIdentity, Origin, RealDisk, SnapshotOptions};
use lovebird_transport::{GrpcTransport, Security, Tls, serve};
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::{contacts, security};
pub(crate) use checks::report_unfit;
use checks::{check, origin_from_contacts};
use groups::GroupSettings;
use storage::open_storage;

/// Id of the first group.
const GROUP: u32 = 0;

/// Interval between two measurements of the free disk space.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// Configures a node and starts it.
///
/// Give all nodes of a new cluster the same cluster name and the same initial members. They then form the cluster automatically. You can
/// start them in any order:
///
/// ```no_run
/// # use lovebird::{NodeBuilder, Service, Tls};
/// # async fn example<S: Service>(make: fn() -> S, id: u64) -> Result<(), Box<dyn std::error::Error>> {
/// let addresses = ["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"];
/// let node = NodeBuilder::new(make)
///     .cluster("orders")
///     .id(id)
///     .member(1, addresses[0])
///     .member(2, addresses[1])
///     .member(3, addresses[2])
///     .listen("0.0.0.0:7001")
///     .tls(Tls::from_files("ca.pem", format!("node-{id}.pem"), format!("node-{id}.key"))?)
///     .data_dir("/var/lib/orders")
///     .start()
///     .await?;
/// # Ok(())
/// # }
/// ```
///
/// | to do this | call |
/// |---|---|
/// | form a new cluster | [`NodeBuilder::member`] for each initial member |
/// | add a node to a running cluster | [`NodeBuilder::join`], then [`Operator::change`](crate::Operator::change) |
/// | replace a lost disk | [`NodeBuilder::replace`] |
/// | mend damaged files without an operator | [`NodeBuilder::repair_automatically`] |
/// | split a service into many logs | [`NodeBuilder::groups`] |
/// | pass the log on to other systems | [`NodeBuilder::feed`] |
///
/// You must set [`NodeBuilder::cluster`], [`NodeBuilder::id`], [`NodeBuilder::listen`], [`NodeBuilder::data_dir`], and either members or
/// nodes to join. All other settings have defaults. To start a node again, use the same settings.
pub struct NodeBuilder<S> {
    make: Arc<dyn Fn() -> S + Send + Sync>,
    settings: Settings,
}

/// The part of a builder that does not depend on the service's types.
#[derive(Clone, Default)]
struct Settings {
    cluster: String,
    id: NodeId,
    members: BTreeMap<NodeId, String>,
    contacts: Vec<String>,
    replaces: bool,
    listen: String,
    tls: Option<Tls>,
    is_insecure: bool,
    rules: Option<Authorizer>,
    data_dir: PathBuf,
    snapshot_options: SnapshotOptions,
    options: Options,
    groups: GroupSettings,
    feeds: Plan,
    /// A group of the library, and whether this node asks for it. If not, the node holds it only in a cluster that has it.
    optional: Option<(GroupDefinition, bool)>,
    repairs: bool,
    clock_jump_max: Duration,
    log_bytes: Option<u64>,
    expects_keys: bool,
    admits_nodes: bool,
    /// Names a type that cannot work with the encoding of its service.
    unfit: Option<String>,
    /// The repairs after a failed attempt to start, and the members' addresses that the damaged directory has shown.
    mended: Option<Vec<String>>,
    remembered: BTreeSet<String>,
}

impl<S: Service> NodeBuilder<S> {
    /// Creates a builder. The function `make` creates the service in its initial state, before any command. The initial state must be the
    /// same on all nodes. The node calls `make` again for each replay of a [past state](crate::guide::history). So two services that it
    /// creates must share no state. If the node notices that they do, it refuses replays.
    ///
    /// Pass a function that returns a [`StateMachine`](crate::StateMachine), for example `Counter::default`. For the primary-backup model,
    /// the function must wrap your service: `Primary(service)`, see [`Primary`](crate::Primary).
    pub fn new(make: impl Fn() -> S + Send + Sync + 'static) -> Self {
        let settings = Settings { unfit: Values::<S>::check_types().err(), ..Settings::default() };
        NodeBuilder { make: Arc::new(make), settings }
    }

    /// Sets the cluster's name. It must be the same on all nodes. The node refuses clients and nodes that use another name.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.settings.cluster = name.into();
        self
    }

    /// Sets this node's id, which is at least 1. Each node needs a different id. Always start a node with the same id.
    pub fn id(mut self, id: NodeId) -> Self {
        self.settings.id = id;
        self
    }

    /// Adds an initial member. `address` is the address at which the other nodes reach this member. Call this method once for each initial
    /// member, including the node that you are building.
    ///
    /// The ids of the initial members are part of the cluster's identity. So pass the same ids at every start, even after the cluster's
    /// members have changed. The addresses may change.
    pub fn member(mut self, id: NodeId, address: impl Into<String>) -> Self {
        self.settings.members.insert(id, address.into());
        self
    }

    /// Joins a running cluster instead of forming a new one. Pass the addresses of some of its nodes. At the first start, at least one of
    /// these nodes must answer. The node then waits until an operator adds it, with [`Operator::change`](crate::Operator::change) or the
    /// tool `lovebird`.
    ///
    /// The other nodes reach this node at the address in [`NodeBuilder::listen`]. If the other nodes need a different address for this
    /// node, pass that address with [`NodeBuilder::member`]. Do not call [`NodeBuilder::member`] for other nodes.
    pub fn join(mut self, addresses: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.settings.contacts.extend(addresses.into_iter().map(Into::into));
        self
    }

    /// Replaces this node's lost disk. If the data directory is empty, the node gets a new incarnation, and first catches up as a learner.
    /// Then the node gets its former role back, for example voter. No operator is needed. If the directory is not empty, this call has no
    /// effect, so you can leave the call in your program.
    ///
    /// Name the other nodes with [`NodeBuilder::member`] or [`NodeBuilder::join`]. Even without this node, a majority of the voters must be
    /// available. For example, if the cluster has three voters, the other two must run. The cluster gives up any data that was only on the
    /// lost disk. So use this method only if the disk is lost for good.
    pub fn replace(mut self) -> Self {
        self.settings.replaces = true;
        self
    }

    /// Sets the address on which this node listens to other nodes, clients and operators. Any address beyond loopback needs
    /// [`NodeBuilder::tls`] or [`NodeBuilder::insecure`].
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.settings.listen = address.into();
        self
    }

    /// Encrypts all connections, and requires a certificate of this cluster from every caller. The certificate in `tls` must name this
    /// cluster and this node. Keep a clone of `tls` to [reload](Tls::reload) the files. [`crate::security`] explains the certificates.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.settings.tls = Some(tls);
        self
    }

    /// Accepts connections without TLS on any address. **Anybody who reaches the port can then read and destroy the data.**
    ///
    /// If you also call [`NodeBuilder::tls`], the node connects with and without TLS. Combine them only to switch a running cluster to TLS.
    pub fn insecure(mut self) -> Self {
        self.settings.is_insecure = true;
        self
    }

    /// Replaces [`default_rules`](crate::security::default_rules), which decide what clients and operators may do. Give all nodes the same
    /// rules, because only the first node on the way checks a request. [`crate::security`] has an example.
    ///
    /// The node calls `rules` before it reads the body of a call. A client sends many commands in one long call, so a changed verdict
    /// applies only to its next call. `rules` runs on the runtime's threads, for several callers at once, and must not block. If it
    /// panics, the call is refused.
    ///
    /// The node does not call `rules` for [`Node::client`], or for nodes with a certificate. Without TLS, other nodes are anonymous
    /// callers like everybody else, and your rules must let them pass.
    pub fn authorize(
        mut self,
        rules: impl Fn(&Caller, &Action) -> Result<(), Denied> + Send + Sync + 'static,
    ) -> Self {
        self.settings.rules = Some(Arc::new(rules));
        self
    }

    /// Sets the directory for the node's log and snapshots. If the directory does not exist, the node creates it. Only one node can use a
    /// directory at a time. Never restore the directory from a copy. An old copy lacks the node's newest votes and log entries, so
    /// acknowledged commands could be lost. If the node notices that its data is old, it stops.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.settings.data_dir = path.into();
        self
    }

    /// Takes a snapshot when the log has grown by this many records, or by this many bytes. The default is 100,000 records or 64 MiB.
    ///
    /// Followers take their snapshots up to a third earlier than the leader. While the node applies commands, it slows
    /// the snapshot down. The snapshot then takes up to eight times as long.
    pub fn snapshot_every(mut self, records: u64, bytes: u64) -> Self {
        self.settings.options.snapshot_records = records;
        self.settings.options.snapshot_bytes = bytes;
        self
    }

    /// While this node leads, it fetches finished snapshots from its followers, and does not call `snapshot` itself. Each follower has
    /// `timeout` to take a snapshot and send it. If no follower delivers, the leader takes its own snapshot. This is off by default. See
    /// [large states](crate::guide::large_states#leave-the-snapshots-to-the-followers).
    pub fn leave_snapshots_to_followers(mut self, timeout: Duration) -> Self {
        self.settings.options.snapshot_fetch_timeout = Some(timeout);
        self
    }

    /// Runs `apply` and `query` for small batches directly on the async runtime, instead of on the replica's thread. This saves two thread
    /// wake-ups for each batch on each node. It is off by default.
    ///
    /// Use it only if both methods take microseconds, never block, and need little stack: a thread of tokio has 2 MiB, the replica's thread
    /// has 64 MiB. A slow call blocks a thread of your runtime, and may delay heartbeats. After such a call, the node uses the replica's
    /// thread again for twenty times as long as the call took, up to a minute.
    pub fn apply_in_place(mut self) -> Self {
        self.settings.options.applies_in_place = true;
        self
    }

    /// Sets the compression of new snapshot files. The default is LZ4. Nodes can read snapshots with any compression. So you can change
    /// this setting at any time, on one node after the other.
    pub fn compress_snapshots(mut self, compression: Compression) -> Self {
        self.settings.snapshot_options.compression = compression;
        self
    }

    /// Sets how many old records stay in the log after a snapshot. The default is 10,000. With these records, a follower that was offline
    /// for a short time can catch up without a snapshot.
    pub fn keep_records(mut self, records: u64) -> Self {
        self.settings.options.keep_records = records;
        self
    }

    /// Sets the maximum size of the old records that stay in the log after a snapshot. The default is 256 MiB. If the last
    /// [`NodeBuilder::keep_records`] records are larger than this size, the log keeps fewer records. If a follower is slow or has just
    /// received a snapshot, the leader keeps up to 4 GiB of old records until this follower has caught up.
    pub fn keep_bytes(mut self, bytes: u64) -> Self {
        self.settings.options.keep_bytes = bytes;
        self
    }

    /// Sets the interval of the leader's heartbeats. The default is 100 ms. [`Options::heartbeat`] explains how to choose the interval.
    pub fn heartbeat(mut self, interval: Duration) -> Self {
        self.settings.options.heartbeat = interval;
        self
    }

    /// Sets the election timeout. The default is 500 ms. The timeout must be the same on all nodes. [`Options::election`] explains how to
    /// choose it.
    pub fn election_timeout(mut self, timeout: Duration) -> Self {
        self.settings.options.election = timeout;
        self
    }

    /// Lets log time follow the wall clocks after a jump forward of at most `limit`, if most voters' clocks agree. Give all nodes the
    /// same limit. This is off by default, because one bad time server would then fire timers and expire keys. `lovebird correct-time`
    /// makes any other jump forward.
    pub fn follow_clock_jumps(mut self, limit: Duration) -> Self {
        self.settings.clock_jump_max = limit;
        self
    }

    /// Sets the options of the clients that [`Node::client`] returns, such as their timeout.
    pub fn client_options(mut self, options: ClientOptions) -> Self {
        self.settings.options.client = options;
        self
    }

    #[cfg(not(madsim))]
    pub(crate) fn listen_before_founding(mut self, listens: bool) -> Self {
        self.settings.options.listens_before_founding = listens;
        self
    }

    /// Prepares all groups for [`OnceKey`](crate::OnceKey) as soon as all members run. Otherwise a group's first such key fails while a
    /// member is down. The cluster can then no longer go back to release 0.2.0.
    pub fn expect_once_keys(mut self) -> Self {
        self.settings.expects_keys = true;
        self
    }

    /// Limits the number of connections from other machines, and the memory that the node uses for their requests. [`crate::limits`] has
    /// the details.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.options.limits = limits;
        self
    }

    /// Opens the data directory and starts the node. The node then asks the other members whether its own data is up to date. If some
    /// members do not answer, the node continues after a few seconds. When this method returns, the node accepts connections, but it may
    /// not have a cluster yet. The node forms or joins its cluster in the background. If you propose a command before the cluster is ready,
    /// the command waits.
    ///
    /// Call this within a tokio runtime with time and I/O. The node runs on this runtime until you call [`Node::shutdown`], even if you
    /// drop all handles. After the shutdown, you can start the node again from the same directory, even in the same process. If you drop
    /// the future of this method, the node shuts down as soon as it has started.
    ///
    /// # Errors
    /// The text of the [`StartError`] says what is wrong and what to do. A failed start loses no data, and you can use the data directory
    /// again.
    pub async fn start(self) -> Result<Node<S>, StartError> {
        self.settings.unfit.iter().for_each(|reason| report_unfit(reason));
        // The start runs in a separate task. If the caller drops the future, this task shuts the node down.
        let (done, started) = oneshot::channel();
        let (confirm, confirmed) = oneshot::channel();
        runtime::spawn(async move {
            let result = self.start_or_repair().await;
            let node = result.as_ref().ok().cloned();
            let is_taken = done.send(result).is_ok() && confirmed.await.is_ok();
            if let Some(unwanted) = node.filter(|_| !is_taken) {
                unwanted.abort().await;
            }
        });
        let result = started.await;
        // Sending fails only if the task has ended.
        let _ = confirm.send(());
        result.unwrap_or_else(|_| Err(StartError::Internal("the start panicked".to_owned())))
    }

    async fn start_here(self, is_repair_requested: bool) -> Result<Node<S>, StartError> {
        let Settings {
            listen, mut options, rules, data_dir, clock_jump_max, log_bytes, expects_keys, ..
        } = self.settings.clone();
        if options.build == 0 {
            options.build = runtime::blocking(history::build_of_executable).await;
        }
        let (security, admits_nodes) = (self.settings.security(), self.settings.admits_nodes);
        let optional = self.settings.optional.clone();
        let (parts, hosting, feeds, repairs, listener) = self.settings.open(S::MODEL).await?;
        let names = hosting
            .iter()
            .flat_map(|hosting| &hosting.definitions)
            .filter(|name| ![FEEDS_NAME, KAFKA_NAME].contains(&&*name.name));
        let groups = names.map(|name| u64::from(name.count.max(1)));
        options.history_log_bytes = history::log_bytes_max(options.keep, &feeds, groups.sum());
        let mut extras = Extras {
            repairs: Some(repairs),
            clock_jump_max,
            log_bytes,
            expects_keys,
            admits_nodes,
            ..feeds.extras()
        };
        extras.spare.extend(optional.map(|(definition, _)| definition));
        let node = Node::open_with_extras((self.make)(), parts, options, hosting, extras).await?;
        node.replay_with(move || (self.make)());
        if is_repair_requested {
            node.access().note_repair_request();
        }
        feeds.start(&node.access());
        let endpoint = rules.map_or_else(|| node.endpoint(), |rules| node.endpoint_with(rules));
        let (served, measured) = (node.clone(), node.clone());
        node.attach(runtime::spawn(async move {
            while measured.health() != Health::Stopped {
                measured.set_free_disk_bytes(free_disk_bytes(data_dir.clone()).await);
                runtime::sleep(DISK_INTERVAL).await;
            }
        }));
        node.attach(runtime::spawn(async move {
            let stopped = Box::pin(async {
                served.stopped().await;
            });
            if let Err(error) =
                serve_boxed(listener, endpoint, security, options.limits.connections, stopped).await
            {
                served.fail(format!("it can no longer listen on {listen}: {error}"));
            }
        }));
        if let Err(error) = node.join().await {
            node.shutdown().await;
            return Err(error);
        }
        Ok(node)
    }
}

/// What a node needs to start, and its socket.
type Opened = (Parts, Option<Hosting>, Arc<Runner>, Repairs, TcpListener);

impl Settings {
    fn security(&self) -> Security {
        match (self.tls.clone(), self.is_insecure) {
            (None, _) => Security::Plaintext,
            (Some(tls), true) => Security::Mixed(tls),
            (Some(tls), false) => Security::Tls(tls),
        }
    }

    /// Opens the socket and the data directory. The future is boxed, so that the user's crate need not compile it.
    fn open(mut self, model: Model) -> BoxFuture<'static, Result<Opened, StartError>> {
        Box::pin(async move {
            let transport = Arc::new(GrpcTransport::with_security(self.security()));
            let Settings { cluster, id, mut members, mut contacts, replaces, listen, data_dir, .. } = self;
            check(&cluster, &data_dir, id, &members, &contacts)?;
            let mut definitions = self.groups.definitions()?;
            self.feeds.check_on_node(&definitions)?;
            let mut if_empty = match (replaces, contacts.is_empty()) {
                (true, _) => IfEmpty::Replace,
                (false, true) => IfEmpty::Form,
                (false, false) => IfEmpty::Wait,
            };
            let joins = !contacts.is_empty();
            if joins {
                members.entry(id).or_insert_with(|| listen.clone());
            } else {
                contacts.extend(
                    members.iter().filter(|(member, _)| **member != id).map(|(_, address)| address.clone()),
                );
            }
            let listener = TcpListener::bind(&listen)
                .await
                .map_err(|source| StartError::Listen { address: listen.clone(), source })?;
            if let Some(tls) = &self.tls {
                security::check_owner(tls, &cluster, id)?;
            } else if !self.is_insecure {
                security::check_loopback(&listener, &listen)?;
            }
            if self.is_insecure {
                tracing::warn!(
                    node = id,
                    "anybody who reaches {listen} can read and change everything, because TLS is not required"
                );
            }
            let path = data_dir.clone();
            let look = move || {
                Ok::<_, StartError>((
                    was_emptied(&RealDisk, &path)?,
                    !DataDirectory::exists(&RealDisk, &path)?,
                ))
            };
            let (was_emptied, is_new) = runtime::blocking(look).await?;
            let path = data_dir.clone();
            let remember = move || known_addresses(&RealDisk, &path, id);
            contacts.extend(if was_emptied && is_new {
                runtime::blocking(remember.clone()).await
            } else {
                self.remembered
            });
            let told = match is_new && (was_emptied || if_empty != IfEmpty::Form) {
                true => Some(contacts::ask(&*transport, &contacts, GROUP).await?),
                false => None,
            };
            let mut undefined =
                contacts::names(&*transport, if told.is_some() { &contacts } else { &[] }).await;
            undefined.retain(|name| definitions.iter().all(|definition| definition.name != *name));
            self.feeds.adopt(&undefined, was_emptied);
            if let Some((optional, is_wanted)) = self.optional
                && definitions.iter().all(|definition| definition.name != optional.name)
                && (is_wanted || undefined.contains(&optional.name))
            {
                definitions.push(optional);
            }
            let cluster_key = told.as_ref().map_or(0, |info| info.key);
            let origin = match (told, joins) {
                (Some(info), _) => origin_from_contacts(info, &cluster, model)?,
                // If a node joins or replaces its disk, the user may have passed the current members instead of the initial ones. So such a
                // node must not store `members` as the initial members.
                (None, _) if joins || replaces => Origin::FromDirectory,
                (None, _) => Origin::Initial(members.keys().copied().collect()),
            };
            let expected = ExpectedIdentity { cluster_name: cluster, node: id, model, origin };
            let incarnation = runtime::random_u64();
            let storage =
                move || open_storage(&data_dir, &expected, incarnation, cluster_key, self.snapshot_options);
            let (directory, log, snapshots, stores, medium) = runtime::blocking(storage).await?;
            // A repair has moved this node's data aside, perhaps in an earlier run.
            if was_emptied && log.group(GROUP).state().last.is_none() {
                if_empty = IfEmpty::Replace;
                if !is_new {
                    contacts.extend(runtime::blocking(remember).await);
                }
            }
            let repairs = Repairs { medium, is_automatic: self.repairs, mended: self.mended };
            let rebalances = self.groups.rebalances;
            let parts = Parts {
                identity: directory.identity().clone(),
                group: GROUP,
                members,
                contacts,
                if_empty,
                log: log.group(GROUP),
                snapshots,
                metadata: Arc::new(directory.metadata()),
                transport,
                guard: Box::new(directory),
            };
            let (feeds, hosting) = self.feeds.prepare(&parts, Hosting { definitions, stores, rebalances });
            Ok((parts, hosting, feeds, repairs, listener))
        })
    }
}

/// Calls [`serve`]. The future is boxed, so that the user's crate need not compile the gRPC server.
fn serve_boxed(
    listener: TcpListener,
    endpoint: Arc<dyn Endpoint>,
    security: Security,
    connections_max: usize,
    shutdown: BoxFuture<'_, ()>,
) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(serve(listener, endpoint, security, connections_max, shutdown))
}

/// Free space on the disk of a directory. `None` if the system does not tell.
async fn free_disk_bytes(directory: PathBuf) -> Option<u64> {
    let disk = runtime::blocking(move || rustix::fs::statvfs(directory)).await.ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

// `derive` would require `S: Clone`.
impl<S> Clone for NodeBuilder<S> {
    fn clone(&self) -> Self {
        NodeBuilder { make: self.make.clone(), settings: self.settings.clone() }
    }
}

impl<S> fmt::Debug for NodeBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Settings { cluster, id, members, listen, data_dir, .. } = &self.settings;
        f.debug_struct("NodeBuilder")
            .field("cluster", cluster)
            .field("id", id)
            .field("members", members)
            .field("listen", listen)
            .field("data_dir", data_dir)
            .finish_non_exhaustive()
    }
}

/// Deletes a node's data for good.
///
/// # Errors
/// If `path` is not the data directory of a node, or if the directory is in use. In both cases, nothing is deleted.
pub fn remove_data(path: &Path) -> io::Result<()> {
    DataDirectory::remove(&RealDisk, path)
}
