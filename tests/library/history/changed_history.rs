//! A build that contradicts acknowledged replies does not serve.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::settings::{Audit, Config};
use lovebird::status::{Health, ReplicaActivity, Stopped};
use lovebird::{Context, FailedRecords, Read, StateMachine};
use lovebird_storage::{Disk, Log, LogOptions};
use lovebird_tests::in_memory::{ALL, Cluster, kill_processes, operator, until};

use super::audit::{options, wait_for_alarm};
use super::service::alarms;

const FORMER_BUILD: u64 = 41;
const NEW_BUILD: u64 = 42;

/// How a build of [`Savings`] differs from the first one.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Change {
    Nothing,
    RoundsUp,
    /// Like a `HashSet` in another process.
    Order,
    Event,
}

/// Each command is a deposit that earns a percent at once. The reply lists the balance before and after it.
struct Savings {
    balance: u64,
    change: Change,
}

impl StateMachine for Savings {
    type Command = u64;
    type Reply = [u64; 2];
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, context: &Context, deposit: u64) -> [u64; 2] {
        assert!(deposit > 0, "the deposit is empty");
        let before = self.balance;
        let interest = if self.change == Change::RoundsUp { deposit.div_ceil(100) } else { deposit / 100 };
        self.balance += deposit + interest;
        context.emit(&(self.change == Change::Event));
        if self.change == Change::Order { [self.balance, before] } else { [before, self.balance] }
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.balance
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.balance
    }

    fn restore(&mut self, _version: u32, balance: u64) {
        self.balance = balance;
    }
}

fn former() -> Config {
    Config { build: FORMER_BUILD, failed_records: Some(FailedRecords::skip()), ..options() }
}

fn new() -> Config {
    Config { build: NEW_BUILD, ..former() }
}

/// A cluster that has acknowledged a balance of 151, and has saved its receipts.
async fn with_a_balance(size: u64) -> Cluster<Savings> {
    let cluster =
        Cluster::start_with(size, former(), |_| Savings { balance: 0, change: Change::Nothing }).await;
    assert_eq!(cluster.client().propose(150).await.unwrap().reply, [0, 151]);
    cluster.applied(1).await;
    until_receipts_name(&cluster, FORMER_BUILD).await;
    cluster
}

fn receipts(cluster: &Cluster<Savings>, node: u64) -> String {
    let Ok(file) = cluster.disk(node).open(Path::new("receipts")) else { return String::new() };
    let mut bytes = vec![0; 1024];
    let length = file.read_at(0, &mut bytes).unwrap();
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

async fn until_receipts_name(cluster: &Cluster<Savings>, build: u64) {
    let names_build = |node: &u64| receipts(cluster, *node).contains(&format!("\n0 {build:016x} "));
    until("the receipts are saved", || cluster.ids().iter().all(names_build).then_some(())).await;
    // The sync follows the write.
    tokio::time::sleep(Duration::from_secs(1)).await;
}

/// Cuts the power of all nodes, and starts them with another program.
async fn deploy(cluster: &mut Cluster<Savings>, change: Change, config: Config) {
    cluster.kill_all().await;
    start_all(cluster, change, config).await;
}

async fn start_all(cluster: &mut Cluster<Savings>, change: Change, config: Config) {
    cluster.set_service(move |_| Savings { balance: 0, change });
    cluster.config = config;
    for node in cluster.ids() {
        cluster.restart(node).await;
    }
}

async fn balance(cluster: &Cluster<Savings>, node: u64, read: Read) -> Option<u64> {
    let client = cluster.client_at("reader", &[node]).with_timeout(Duration::from_secs(10));
    client.query((), read).await.ok().map(|answered| answered.answer)
}

async fn until_parked(cluster: &Cluster<Savings>, node: u64) {
    wait_for_alarm(cluster, node, |text| text.contains("this build changes history: the records 1 to 1"))
        .await;
    until("the node shows it", || (cluster.node(node).health() == Health::Stopped).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn a_build_that_changes_an_acknowledged_balance_serves_nothing_and_leaves_the_way_back_open() {
    let mut cluster = with_a_balance(3).await;
    // The second start finds the same receipt.
    for _ in 0..2 {
        deploy(&mut cluster, Change::RoundsUp, Config { snapshot_records: 1, ..new() }).await;
        for node in ALL {
            assert_eq!(balance(&cluster, node, Read::Linearizable).await, None);
            assert_eq!(balance(&cluster, node, Read::Stale).await, None);
            until_parked(&cluster, node).await;
            assert!(operator(&cluster, &[node]).take_snapshot().await.is_err());
            assert_eq!(cluster.node(node).status().snapshot, 0);
        }
    }
    let advice = alarms(&cluster, 1).await;
    for way in ["Go back", "a new `VERSION`", "--accept-changed-history 41"] {
        assert!(advice.contains(way), "{advice}");
    }
    assert!(cluster.client().with_timeout(Duration::from_secs(5)).propose(1).await.is_err());
    assert!(cluster.operator().resume(&cluster.network.transport("operator"), 1).await.is_err());
    let term = cluster.node(1).status().term;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(cluster.node(1).status().term, term, "the leadership must not go round");
    cluster.operator().leader(&cluster.network.transport("operator")).await.unwrap();
    for node in ALL {
        let troubles = alarms(&cluster, node).await;
        assert!(!troubles.contains("cannot take snapshots") && !troubles.contains("no leader"), "{troubles}");
    }

    let node = cluster.node(1).clone();
    deploy(&mut cluster, Change::Nothing, former()).await;
    assert_eq!(
        node.stopped().await,
        Stopped::ChangedHistory { first: 1, last: 1, former_build: FORMER_BUILD }
    );
    for node in ALL {
        assert_eq!(balance(&cluster, node, Read::Linearizable).await, Some(151));
    }
}

#[tokio::test(start_paused = true)]
async fn only_other_results_under_another_build_park_a_replica() {
    let accepting = |build| Config { accepts_changed_history: Some(build), ..new() };
    for (number, (change, config, expected)) in [
        (Change::Nothing, new(), Some(151)),
        (Change::Order, new(), Some(151)),
        (Change::Order, former(), Some(151)),
        (Change::RoundsUp, new(), None),
        (Change::Event, new(), None),
        (Change::RoundsUp, former(), Some(152)),
        (Change::RoundsUp, Config { audit: Audit::Warn, ..new() }, Some(152)),
        (Change::RoundsUp, accepting(FORMER_BUILD), Some(152)),
        (Change::RoundsUp, accepting(NEW_BUILD), None),
    ]
    .into_iter()
    .enumerate()
    {
        for is_power_cut in [true, false] {
            let mut cluster = with_a_balance(1).await;
            if is_power_cut {
                cluster.kill(1).await
            } else {
                cluster.shut_down(1).await
            }
            start_all(&mut cluster, change, config.clone()).await;
            let answer = balance(&cluster, 1, Read::Linearizable).await;
            assert_eq!(answer, expected, "case {number}, power cut: {is_power_cut}");
        }
    }
}

/// The rule shows only in the last command, which no saved receipt covers yet.
#[tokio::test(start_paused = true)]
async fn a_killed_process_leaves_a_receipt_for_its_very_last_reply() {
    for has_snapshot in [false, true] {
        let mut cluster =
            Cluster::start_with(1, former(), |_| Savings { balance: 0, change: Change::Nothing }).await;
        cluster.client().propose(100).await.unwrap();
        until_receipts_name(&cluster, FORMER_BUILD).await;
        if has_snapshot {
            cluster.operator().take_snapshot().await.unwrap();
        }
        assert_eq!(cluster.client().propose(150).await.unwrap().reply, [101, 252]);

        for (change, config, expected) in
            [(Change::RoundsUp, new(), None), (Change::Nothing, former(), Some(252))]
        {
            kill_processes(&mut cluster).await;
            start_all(&mut cluster, change, config).await;
            assert_eq!(balance(&cluster, 1, Read::Linearizable).await, expected, "snapshot: {has_snapshot}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_acceptance_covers_no_later_change() {
    let mut cluster = with_a_balance(1).await;
    let accepting = Config { accepts_changed_history: Some(FORMER_BUILD), ..new() };
    deploy(&mut cluster, Change::RoundsUp, accepting.clone()).await;
    until_receipts_name(&cluster, NEW_BUILD).await;
    deploy(&mut cluster, Change::RoundsUp, new()).await;
    assert_eq!(balance(&cluster, 1, Read::Linearizable).await, Some(152));
    deploy(&mut cluster, Change::Nothing, Config { build: 43, ..accepting }).await;
    until_parked(&cluster, 1).await;
}

/// A power cut may take the latest commit index. Only a leader can then let the replay reach the end of the receipt.
#[tokio::test(start_paused = true)]
async fn a_new_build_answers_nothing_until_its_replay_has_passed_the_receipt() {
    let mut cluster = with_a_balance(3).await;
    cluster.kill_all().await;
    for node in ALL {
        let disk = Arc::new(cluster.disk(node).clone());
        let (log, _writer) = Log::open_manual(disk, Path::new("log"), &LogOptions::default(), || ()).unwrap();
        log.group(0).save_committed(None).unwrap();
        log.close();
    }
    cluster.config = new();
    cluster.restart(1).await;
    assert_eq!(cluster.node(1).status().applied, 0);
    assert_eq!(balance(&cluster, 1, Read::Stale).await, None);
    assert_ne!(cluster.node(1).health(), Health::Stopped);
    cluster.restart(2).await;
    assert_eq!(balance(&cluster, 1, Read::Linearizable).await, Some(151));

    cluster.set_service(|_| Savings { balance: 0, change: Change::RoundsUp });
    cluster.restart(3).await;
    assert_eq!(balance(&cluster, 3, Read::Stale).await, None);
    until_parked(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_rolling_upgrade_the_others_go_on_and_only_an_operator_repairs_the_parked_replica() {
    let mut cluster = with_a_balance(3).await;
    cluster.shut_down(3).await;
    cluster.set_service(|_| Savings { balance: 0, change: Change::RoundsUp });
    cluster.config = new();
    cluster.restart(3).await;
    assert_eq!(cluster.client().propose(100).await.unwrap().reply, [151, 252]);
    assert_eq!(balance(&cluster, 3, Read::Stale).await, None);
    until_parked(&cluster, 3).await;

    cluster.operator().repair(&cluster.network.transport("operator"), 3).await.unwrap();
    assert_eq!(balance(&cluster, 3, Read::Linearizable).await, Some(252));
    assert!(!alarms(&cluster, 3).await.contains("changes history"));
}

/// Release 0.2.4 refuses a file with another title, or with other than five words in a line. Of two lines for one group, it keeps the later.
#[tokio::test(start_paused = true)]
async fn the_last_release_can_read_the_receipts() {
    let cluster = with_a_balance(1).await;
    let text = receipts(&cluster, 1);
    let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(' ').collect()).collect();
    let [title, synced, origin, receipt, checksum] = &lines[..] else { panic!("{text}") };
    assert_eq!(title, &["lovebird", "receipts", "1"]);
    assert_eq!([synced[0], checksum[0]], ["synced", "checksum"]);
    let incarnation = format!("{:016x}", cluster.node(1).status().members[0].incarnation);
    assert!(matches!(origin[..], ["0", _, "0", "1", _]), "{text}");
    assert!(matches!(receipt[..], ["0", owner, "0", "1", _] if owner == incarnation), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_failure_on_a_parked_replica_does_not_count_for_a_skip() {
    let mut cluster = with_a_balance(3).await;
    cluster.make_leader(1).await;
    cluster.set_service(|_| Savings { balance: 0, change: Change::RoundsUp });
    cluster.config = new();
    for node in [2, 3] {
        cluster.shut_down(node).await;
        cluster.restart(node).await;
        until_parked(&cluster, node).await;
    }
    let client = cluster.client_at("writer", &[1]).with_timeout(Duration::from_secs(10));
    client.propose(0).await.unwrap_err();
    let failed = operator(&cluster, &[1]).failed_records().await.remove(0).1.unwrap();
    assert_eq!(Vec::from_iter(failed.iter().map(|record| (record.index, record.is_skipped))), [(2, false)]);
}

#[tokio::test(start_paused = true)]
async fn one_number_accepts_the_change_in_all_shards() {
    let change = Arc::new(Mutex::new(Change::Nothing));
    let of_shards = change.clone();
    let mut cluster = Cluster::new(1, |_| Savings { balance: 0, change: Change::Nothing })
        .with_config(former())
        .with_groups("savings", 2, move |_| Savings { balance: 0, change: *of_shards.lock().unwrap() })
        .started()
        .await;
    let shards = cluster.groups::<Savings>("savings").await;
    for client in [cluster.client(), shards.group(0), shards.group(1)] {
        client.propose(150).await.unwrap();
    }

    *change.lock().unwrap() = Change::RoundsUp;
    cluster.shut_down(1).await;
    start_all(&mut cluster, Change::RoundsUp, new()).await;
    wait_for_alarm(&cluster, 1, |text| text.matches("--accept-changed-history 41 ").count() == 3).await;

    cluster.shut_down(1).await;
    start_all(
        &mut cluster,
        Change::RoundsUp,
        Config { accepts_changed_history: Some(FORMER_BUILD), ..new() },
    )
    .await;
    let shards = cluster.groups::<Savings>("savings").await;
    for client in [cluster.client(), shards.group(0), shards.group(1)] {
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 152);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_parked_shard_is_not_ready_and_so_stops_a_rollout() {
    let change = Arc::new(Mutex::new(Change::Nothing));
    let of_shard = change.clone();
    let mut cluster = Cluster::new(3, |_| Savings { balance: 0, change: Change::Nothing })
        .with_config(former())
        .with_groups("savings", 1, move |_| Savings { balance: 0, change: *of_shard.lock().unwrap() })
        .started()
        .await;
    cluster.groups::<Savings>("savings").await.group(0).propose(150).await.unwrap();
    let line = format!("\n2 {FORMER_BUILD:016x} ");
    until("the shard has a receipt", || receipts(&cluster, 1).contains(&line).then_some(())).await;

    for (build, config) in [(Change::RoundsUp, new()), (Change::Nothing, former())] {
        cluster.shut_down(1).await;
        *change.lock().unwrap() = build;
        cluster.config = config;
        cluster.restart(1).await;
        if build == Change::Nothing {
            until("the node is ready", || (cluster.node(1).health() == Health::Ready).then_some(())).await;
            continue;
        }
        let is_parked = || {
            let replicas = cluster.node(1).groups_report().replicas;
            replicas.iter().any(|replica| matches!(replica.activity, ReplicaActivity::Stopped(_)))
        };
        until("the shard is parked", || is_parked().then_some(())).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_ne!(cluster.node(1).health(), Health::Ready);
    }
}
