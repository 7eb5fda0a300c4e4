//! A cluster whose nodes run different builds, which know different commands.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lovebird::{
    Change, Client, Context, Node, Operator, Options, ProposeError, Read, Service, Standing, StartError,
    StateMachine, Stopped, Versions,
};
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::log::IfMissing;
use lovebird_storage::{LogOptions, MemoryDisk};
use lovebird_tests::in_memory::{Cluster, parts, quick, steady, stop_reason, until};
use lovebird_tests::network::{Fault, Firewall};
use lovebird_transport::MemoryNetwork;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Defines one build of a service that adds numbers.
macro_rules! build {
    ($machine:ident, $version:literal, $command:ident { $($variant:ident = $needs:literal),+ }, $rules:path) => {
        #[derive(Default)]
        struct $machine(u64);

        #[derive(Serialize, Deserialize)]
        enum $command { $($variant(u64)),+ }

        impl StateMachine for $machine {
            type Command = $command;
            type Reply = u64;
            type Query = ();
            type Answer = u64;
            type Snapshot = u64;

            const VERSION: u32 = $version;

            fn version_needed(command: &$command) -> u32 {
                match command { $($command::$variant(_) => $needs),+ }
            }

            fn apply(&mut self, context: &Context, command: $command) -> u64 {
                self.0 = $rules(self.0, context.version(), command);
                self.0
            }

            fn query(&self, _: &Context, (): ()) -> u64 { self.0 }

            fn snapshot(&self, _version: u32) -> u64 { self.0 }

            fn restore(&mut self, _version: u32, snapshot: u64) { self.0 = snapshot; }
        }
    };
}

build!(Older, 1, OlderCommand { Add = 1 }, older);
// This build has one command more than `Older`. From version 2 on, `Add` adds its number twice.
build!(Newer, 2, NewerCommand { Add = 1, Set = 2 }, newer);
// This build has one command more than `Older`, but the author of the build forgot to raise the version.
build!(SameVersion, 1, SameVersionCommand { Add = 1, Set = 1 }, same_version);

fn older(sum: u64, _: u32, command: OlderCommand) -> u64 {
    match command {
        OlderCommand::Add(n) => sum + n,
    }
}

fn newer(sum: u64, version: u32, command: NewerCommand) -> u64 {
    match command {
        NewerCommand::Add(n) => sum + n * u64::from(version),
        NewerCommand::Set(n) => n,
    }
}

fn same_version(sum: u64, _: u32, command: SameVersionCommand) -> u64 {
    match command {
        SameVersionCommand::Add(n) => sum + n,
        SameVersionCommand::Set(n) => n,
    }
}

/// The disks and the network of three nodes.
struct MixedCluster {
    network: MemoryNetwork,
    disks: BTreeMap<u64, MemoryDisk>,
    options: Options,
    starts: u32,
}

impl MixedCluster {
    /// Uses a long election timeout, because the answer to a command depends on the build of the leader.
    fn new() -> MixedCluster {
        MixedCluster::on(MemoryNetwork::new(), steady())
    }

    fn on(network: MemoryNetwork, options: Options) -> MixedCluster {
        let disks = (1..=3).map(|id| (id, MemoryDisk::new())).collect();
        let options = Options { listens_before_founding: false, ..options };
        MixedCluster { network, disks, options, starts: 0 }
    }

    async fn start<S: Service>(&mut self, id: u64, machine: S) -> Result<Node<S>, StartError> {
        let members = (1..=3).map(|id| (id, format!("node-{id}"))).collect();
        let missing = if self.starts < 3 { IfMissing::Create } else { IfMissing::Refuse };
        let options = LogOptions { missing, ..LogOptions::default() };
        let disk = Arc::new(self.disks[&id].clone());
        let mut parts = parts(&self.network, disk, RaftId::new(id, id), members, &options);
        self.starts += 1;
        parts.identity.starts = self.starts;
        let node = Node::open(machine, parts, self.options).await?;
        self.network.register(&format!("node-{id}"), node.endpoint());
        node.join().await?;
        Ok(node)
    }

    async fn stop<S: Service>(&self, id: u64, node: Node<S>) {
        node.shutdown().await;
        self.network.unregister(&format!("node-{id}"));
    }

    async fn make_leader(&self, id: u64) {
        let addresses = (1..=3).map(|id| format!("node-{id}"));
        let operator = Operator::over(&self.network.transport("operator"), addresses);
        // On a busy machine, the successor may lag, or another node may win the election. The operator does not retry then.
        let begun = Instant::now();
        while let Err(error) = operator.hand_over(Some(id)).await {
            assert!(begun.elapsed() < TIMEOUT, "node {id} does not become the leader: {error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn client<S: Service>(&self, ids: &[u64]) -> Client<S> {
        let addresses = ids.iter().map(|id| format!("node-{id}"));
        Client::over(&self.network.transport("client"), addresses).with_timeout(TIMEOUT)
    }
}

fn refused<T: Debug>(outcome: Result<T, ProposeError>) -> String {
    match outcome {
        Err(ProposeError::NotCommitted { reason, .. }) => reason,
        other => panic!("{other:?}"),
    }
}

async fn await_version<S: Service>(node: &Node<S>, service: u32) {
    let versions = Versions::supported(service);
    until("the version is in force", || (node.status().versions == versions).then_some(())).await;
}

async fn sum<S: Service<Query = (), Answer = u64>>(node: &Node<S>) -> u64 {
    node.client().with_timeout(TIMEOUT).query((), Read::Linearizable).await.unwrap().answer
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_command_is_refused_until_all_nodes_are_upgraded_and_old_records_keep_their_meaning() {
    let mut cluster = MixedCluster::new();
    let one = cluster.start(1, Newer::default()).await.unwrap();
    let two = cluster.start(2, Newer::default()).await.unwrap();
    let three = cluster.start(3, Older::default()).await.unwrap();
    let client = cluster.client::<Newer>(&[1, 2]);
    assert_eq!(client.propose(NewerCommand::Add(5)).await.unwrap().reply, 5);
    // A leader with the older build would give another reason: it cannot decode the command.
    cluster.make_leader(1).await;
    let reason = refused(client.propose(NewerCommand::Set(10)).await);
    assert!(reason.contains("needs version 2 of the service, and version 1 is in force"), "{reason}");
    assert_eq!((sum(&one).await, sum(&three).await), (5, 5));

    cluster.stop(3, three).await;
    let three = cluster.start(3, Newer::default()).await.unwrap();
    await_version(&three, 2).await;
    assert_eq!(client.propose(NewerCommand::Set(10)).await.unwrap().reply, 10);
    assert_eq!(client.propose(NewerCommand::Add(1)).await.unwrap().reply, 12);

    // Node 2 replays the whole log with a build that knows both versions.
    cluster.stop(2, two).await;
    let two = cluster.start(2, Newer::default()).await.unwrap();
    for node in [&one, &two, &three] {
        assert_eq!(sum(node).await, 12);
    }
    // The old build stops, because the log has a newer version now. The other nodes continue.
    cluster.stop(3, three).await;
    match cluster.start(3, Older::default()).await {
        Ok(three) => {
            let stopped = stop_reason(&three).await;
            assert!(matches!(stopped, Stopped::Outdated(_)), "{stopped}");
            assert!(stopped.to_string().ends_with("this build supports 1: upgrade this node"), "{stopped}");
            cluster.stop(3, three).await;
        }
        Err(error) => assert!(error.to_string().contains("upgrade"), "{error}"),
    }
    assert_eq!(client.propose(NewerCommand::Add(1)).await.unwrap().reply, 14);
    let three = cluster.start(3, Newer::default()).await.unwrap();
    assert_eq!(sum(&three).await, 14);
}

#[tokio::test(start_paused = true)]
async fn a_replica_stops_at_a_committed_command_that_it_cannot_decode() {
    let mut cluster = MixedCluster::new();
    let _one = cluster.start(1, SameVersion::default()).await.unwrap();
    let _two = cluster.start(2, SameVersion::default()).await.unwrap();
    let three = cluster.start(3, Older::default()).await.unwrap();
    cluster.make_leader(1).await;
    let client = cluster.client::<SameVersion>(&[1, 2]);
    client.propose(SameVersionCommand::Add(5)).await.unwrap();
    client.propose(SameVersionCommand::Set(10)).await.unwrap();
    let stopped = stop_reason(&three).await.to_string();
    assert!(
        stopped.contains("cannot decode record 2") && stopped.ends_with("upgrade this node"),
        "{stopped}"
    );
    cluster.stop(3, three).await;
    let three = cluster.start(3, SameVersion::default()).await.unwrap();
    assert_eq!(sum(&three).await, 10);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_older_build_cannot_be_added() {
    let mut cluster = MixedCluster::new();
    let mut newer = Vec::new();
    for id in 1..=3 {
        newer.push(cluster.start(id, Newer::default()).await.unwrap());
    }
    await_version(&newer[0], 2).await;
    let members = BTreeMap::from([(4, "node-4".to_owned())]);
    let mut parts = parts(
        &cluster.network,
        Arc::new(MemoryDisk::new()),
        RaftId::new(4, 4),
        members,
        &LogOptions::default(),
    );
    let status = newer[0].status();
    (parts.identity.cluster, parts.identity.initial_members) =
        (status.cluster.id, status.cluster.initial_members);
    (parts.contacts, parts.if_empty) = (vec!["node-1".to_owned()], IfEmpty::Wait);
    let older = Node::open(Older::default(), parts, quick()).await.unwrap();
    cluster.network.register("node-4", older.endpoint());
    older.join().await.unwrap();
    let operator = Operator::over(&cluster.network.transport("operator"), ["node-1".to_owned()]);
    let add = Change::Add { node: 4, address: "node-4".to_owned(), standing: Standing::Voter };
    let error = operator.change(add, None, |_| ()).await.unwrap_err().to_string();
    assert!(error.contains("node 4 runs an older build") && error.contains("Upgrade it first"), "{error}");
}

/// A leader without a lease cannot write the version entry. If the leader continues to lead in the same term, it must try again.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_version_that_was_refused_once_takes_effect_later() {
    // While the firewall is closed, nodes can neither replicate nor vote.
    let (firewall, network) = Firewall::closed(Fault::Loss, |sending| {
        sending.kind.starts_with("append") || sending.kind.contains("vote")
    });
    firewall.open();
    let mut cluster = MixedCluster::on(network, quick());
    let one = cluster.start(1, Newer::default()).await.unwrap();
    let two = cluster.start(2, Older::default()).await.unwrap();
    let three = cluster.start(3, Older::default()).await.unwrap();
    await_version(&one, 1).await;
    cluster.make_leader(1).await;
    cluster.stop(2, two).await;
    cluster.stop(3, three).await;
    firewall.close();
    let _two = cluster.start(2, Newer::default()).await.unwrap();
    let _three = cluster.start(3, Newer::default()).await.unwrap();
    // Waits long enough for both nodes to tell the leader which versions they support.
    tokio::time::sleep(Duration::from_secs(1)).await;
    firewall.open();
    await_version(&one, 2).await;
}

#[derive(Serialize, Deserialize)]
enum Tree {
    Leaf(Vec<u64>),
    Node(Box<Tree>),
}

#[derive(Default)]
struct Trees(u64);

impl StateMachine for Trees {
    type Command = Tree;
    type Reply = u64;
    type Query = u64;
    type Answer = Vec<u64>;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, mut tree: Tree) -> u64 {
        let leaf = loop {
            match tree {
                Tree::Leaf(numbers) => break numbers,
                Tree::Node(inner) => tree = *inner,
            }
        };
        self.0 += leaf.len() as u64;
        self.0
    }

    fn query(&self, _: &Context, count: u64) -> Vec<u64> {
        vec![1; count as usize]
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_command_may_be_large_but_not_deeply_nested() {
    const MANY: u64 = 2_200_000;
    let cluster = Cluster::start_with(1, quick(), |_| Trees::default()).await;
    let client = cluster.client_at("client", &[1]);
    assert_eq!(client.propose(Tree::Leaf(vec![1; MANY as usize])).await.unwrap().reply, MANY);
    assert_eq!(client.query(MANY, Read::Linearizable).await.unwrap().answer.len() as u64, MANY);
    let deep = (0..1000).fold(Tree::Leaf(Vec::new()), |tree, _| Tree::Node(Box::new(tree)));
    let reason = refused(client.propose(deep).await);
    assert!(reason.contains("nested too deeply"), "{reason}");
    let committed = client.propose(Tree::Leaf(vec![1])).await.unwrap();
    assert_eq!((committed.index, committed.reply), (2, MANY + 1));
}

async fn change(cluster: &MixedCluster, change: Change) -> Result<(), String> {
    let addresses = (1..=3).map(|id| format!("node-{id}"));
    let operator = Operator::over(&cluster.network.transport("operator"), addresses);
    operator.change(change, None, drop).await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_hold_survives_snapshots_and_restarts_and_keeps_the_way_back_open_until_it_is_released() {
    let options = Options { snapshot_records: 1, keep_records: 0, ..quick() };
    let mut cluster = MixedCluster::on(MemoryNetwork::new(), options);
    let mut older = Vec::new();
    for id in 1..=3 {
        older.push(cluster.start(id, Older::default()).await.unwrap());
    }
    await_version(&older[0], 1).await;
    change(&cluster, Change::Hold { version: 1 }).await.unwrap();
    let client = cluster.client::<Newer>(&[1, 2, 3]);
    client.propose(NewerCommand::Add(5)).await.unwrap();
    until("all snapshots have the hold", || {
        older.iter().all(|node| node.status().snapshot == 1).then_some(())
    })
    .await;

    let mut newer = Vec::new();
    for (id, node) in (1..).zip(older) {
        cluster.stop(id, node).await;
        newer.push(cluster.start(id, Newer::default()).await.unwrap());
    }
    // Each leader tries to raise the version as soon as it leads.
    for id in 1..=3 {
        cluster.make_leader(id).await;
        assert_eq!(client.propose(NewerCommand::Add(1)).await.unwrap().reply, 5 + id);
        let status = newer[id as usize - 1].status();
        assert_eq!((status.hold, status.supported), (Some(1), Some(Versions::supported(2))));
    }
    assert!(refused(client.propose(NewerCommand::Set(10)).await).contains("needs version 2"));

    cluster.stop(3, newer.pop().unwrap()).await;
    let back = cluster.start(3, Older::default()).await.unwrap();
    assert_eq!(sum(&back).await, 8);
    cluster.stop(3, back).await;
    let three = cluster.start(3, Newer::default()).await.unwrap();

    change(&cluster, Change::Release).await.unwrap();
    await_version(&three, 2).await;
    assert_eq!(three.status().hold, None);
    assert_eq!(client.propose(NewerCommand::Add(1)).await.unwrap().reply, 10);
    let reason = change(&cluster, Change::Hold { version: 1 }).await.unwrap_err();
    assert!(reason.contains("version 2 is already in force"), "{reason}");
}

/// A service whose second version has a timer. The timer is due at once, and the wake sets the number to 100.
#[derive(Default)]
struct Timed<const SINCE: u32>(u64);

impl<const SINCE: u32> StateMachine for Timed<SINCE> {
    type Command = OlderCommand;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    const VERSION: u32 = 2;
    const TIMERS_SINCE: u32 = SINCE;

    fn apply(&mut self, context: &Context, command: OlderCommand) -> u64 {
        self.0 = older(self.0, context.version(), command);
        self.0
    }

    fn next_wake(&self) -> Option<SystemTime> {
        (1..100).contains(&self.0).then_some(SystemTime::UNIX_EPOCH)
    }

    fn wake(&mut self, _: &Context) {
        self.0 = 100;
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

#[tokio::test(start_paused = true)]
async fn new_timers_wait_for_their_version() {
    let mut cluster = MixedCluster::new();
    let one = cluster.start(1, Timed::<2>::default()).await.unwrap();
    let _two = cluster.start(2, Timed::<2>::default()).await.unwrap();
    let three = cluster.start(3, Older::default()).await.unwrap();
    await_version(&one, 1).await;
    cluster.make_leader(1).await;
    let client = cluster.client::<Older>(&[1, 2]);
    client.propose(OlderCommand::Add(1)).await.unwrap();
    assert_eq!(client.propose(OlderCommand::Add(1)).await.unwrap().reply, 2);
    cluster.stop(3, three).await;
    let three = cluster.start(3, Timed::<2>::default()).await.unwrap();
    await_version(&three, 2).await;
    assert_eq!(client.propose(OlderCommand::Add(1)).await.unwrap().reply, 101);
}

#[tokio::test(start_paused = true)]
async fn a_build_without_the_timers_of_the_leader_stops_at_a_wake() {
    let mut cluster = MixedCluster::new();
    let one = cluster.start(1, Timed::<1>::default()).await.unwrap();
    let _two = cluster.start(2, Timed::<1>::default()).await.unwrap();
    let three = cluster.start(3, Older::default()).await.unwrap();
    await_version(&one, 1).await;
    cluster.make_leader(1).await;
    cluster.client::<Older>(&[1, 2]).propose(OlderCommand::Add(1)).await.unwrap();
    let stopped = stop_reason(&three).await.to_string();
    assert!(stopped.contains("record 2 is a wake, but no timer is due here"), "{stopped}");
    assert_eq!(sum(&one).await, 100);
}
