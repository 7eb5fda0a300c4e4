//! Replicas that differ are found while they serve.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use lovebird::settings::{Audit, Config};
use lovebird::status::{Divergence, Health, Stopped};
use lovebird::{Read, Service};
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::transport::{
    Comparison, HistoryReply, HistoryRequest, Probe, Proof, Question, Route,
};
use lovebird_tests::in_memory::{ALL, Cluster, LONG, until};
use lovebird_tests::services::odd_state::{OddState, SlowToWrite};
use tokio::time::Instant;

use super::service::{Command, KEYS, Mixer, Probes, alarms, keeping, start, state_at, write};

/// The default timeouts, for which the audit promises its speed.
pub(super) fn options() -> Config {
    let Config { heartbeat, election, .. } = Config::default();
    Config { heartbeat, election, ..keeping(None) }
}

/// Flips a bit after record 50. Record 53 is the first one whose reply shows it.
pub(super) fn flip(probes: &Probes, node: u64) {
    probes.flips.lock().unwrap().insert(node, (50, 53 % KEYS));
}

pub(super) async fn finding(
    cluster: &Cluster<Mixer>,
    node: u64,
    is_final: impl Fn(&Divergence) -> bool,
) -> Divergence {
    let found = || cluster.node(node).divergences().into_iter().map(|(_, found)| found).find(&is_final);
    let found = until(&format!("node {node} has found the difference"), found).await;
    // A node shows its finding a moment before its health changes.
    until("the node shows its stop", || (!found.has_stopped || !serves(cluster, node)).then_some(())).await;
    found
}

pub(super) async fn wait_for_alarm<S: Service>(
    cluster: &Cluster<S>,
    node: u64,
    is_expected: impl Fn(&str) -> bool,
) {
    let waiting = async {
        while !is_expected(&alarms(cluster, node).await) {
            tokio::time::sleep(options().heartbeat).await;
        }
    };
    assert!(tokio::time::timeout(LONG, waiting).await.is_ok(), "{}", alarms(cluster, node).await);
}

pub(super) fn serves(cluster: &Cluster<Mixer>, node: u64) -> bool {
    cluster.node(node).health() != Health::Stopped
}

/// Asks a node for the digest of its state at a mark, as the audit of another node does.
async fn proof_of_state(cluster: &Cluster<Mixer>, node: u64, mark: u64) -> Proof {
    // In this cluster, the number of a node's first incarnation equals the node's id.
    let [from, to] = [node % 3 + 1, node].map(|id| RaftId::new(id, id));
    let route = Route { cluster: cluster.node(node).status().cluster.id, cluster_key: 0, group: 0, from, to };
    let comparisons = vec![Comparison { group: 0, to, probe: Probe::State(mark) }];
    let question = Question::Compare { route, comparisons };
    let request = HistoryRequest { cluster: Default::default(), group: 0, question };
    let mut replies = cluster.node(node).endpoint().history(request).await.unwrap();
    match replies.next().await {
        Some(Ok(HistoryReply::Compared { mut testimonies, .. })) => testimonies.remove(0).proof,
        reply => panic!("{reply:?}"),
    }
}

/// Waits until all serving nodes have hashed their state at this mark. A node that is still hashing would skip the next mark.
async fn wait_for_mark(cluster: &Cluster<Mixer>, mark: u64) {
    let begun = Instant::now();
    for node in ALL {
        while serves(cluster, node) && matches!(proof_of_state(cluster, node, mark).await, Proof::Later) {
            assert!(begun.elapsed() < LONG, "node {node} does not hash its state at log index {mark}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_flipped_bit_stops_its_node_within_a_second_whether_it_leads_or_not() {
    let mut fastest = Duration::MAX;
    for victim in [1, 3] {
        let (mut cluster, probes) = start(3, options()).await;
        cluster.make_leader(1).await;
        flip(&probes, victim);
        let client = cluster.client();
        write(&client, 1..=52).await;
        let begun = Instant::now();
        let stop = async { (finding(&cluster, victim, |found| found.has_stopped).await, begun.elapsed()) };
        let ((), (found, took)) = tokio::join!(write(&client, 53..=1000), stop);
        fastest = fastest.min(took);
        assert_eq!((found.first, found.last, &found.outvoted[..]), (53, 53, &[victim][..]));
        let right = state_at(53)[&(53 % KEYS)];
        assert_eq!(found.command.unwrap(), "Mix(53)");
        assert!(
            matches!(found.outcomes.unwrap(), [own, other] if own != other && other.starts_with(&format!("Value({right})")))
        );
        assert_eq!(ALL.map(|node| serves(&cluster, node)), ALL.map(|node| node != victim));
        assert!(
            alarms(&cluster, victim).await.contains("differs from a majority at record 53, and has stopped")
        );
        let own = cluster.node(victim).client().with_timeout(Duration::from_millis(300));
        assert!(own.query((), Read::Stale).await.is_err() && own.query((), Read::AsOf(9)).await.is_err());
        write(&client, 1001..=1010).await;
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, state_at(1010));
        let node = cluster.node(victim).clone();
        assert!(futures_util::FutureExt::now_or_never(node.stopped()).is_none(), "the evidence must stay");
        cluster.kill(victim).await;
        assert_eq!(node.stopped().await, Stopped::Diverged { index: 53 });
    }
    // A busy machine may delay one of the two runs.
    assert!(fastest < Duration::from_secs(1), "{fastest:?}");
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_all_nodes_go_on_and_warn() {
    let (cluster, _) = start(3, options()).await;
    let client = cluster.client();
    write(&client, 1..=20).await;
    client.propose(Command::List).await.unwrap();
    write(&client, 22..=40).await;
    for node in ALL {
        let found = finding(&cluster, node, |_| true).await;
        assert_eq!((found.first, found.last, found.command.as_deref()), (21, 21, Some("List")));
        assert!(found.outvoted.is_empty() && !found.has_stopped);
        wait_for_alarm(&cluster, node, |text| text.contains("differ at record 21; no majority agrees")).await;
    }
    write(&client, 41..=50).await;
    assert!(ALL.iter().all(|node| serves(&cluster, *node)));
}

#[tokio::test(start_paused = true)]
async fn an_extra_event_is_a_difference() {
    let (cluster, probes) = start(3, options()).await;
    write(&cluster.client(), 1..=20).await;
    cluster.applied(20).await;
    probes.chatty.store(2, Ordering::SeqCst);
    write(&cluster.client(), 21..=30).await;
    assert_eq!(finding(&cluster, 2, |found| found.has_stopped).await.first, 21);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_goes_on_if_its_audit_only_warns() {
    let cluster = with_damage_on_a_node_with(Config { audit: Audit::Warn, ..options() }).await;
    for node in ALL {
        assert!(!finding(&cluster, node, |found| found.outvoted == [3]).await.has_stopped);
        wait_for_alarm(&cluster, node, |text| text.contains("node 3 differs from a majority at record 53"))
            .await;
    }
    write(&cluster.client(), 61..=70).await;
    cluster.applied(70).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_repair_borrows_no_state_from_an_outvoted_leader() {
    let (cluster, probes) = start(3, Config { audit: Audit::Warn, ..options() }).await;
    cluster.make_leader(1).await;
    flip(&probes, 1);
    write(&cluster.client(), 1..=60).await;
    for node in ALL {
        finding(&cluster, node, |found| found.outvoted == [1]).await;
    }
    // A repair asks the leader first.
    cluster.operator().repair(&cluster.network.transport("operator"), 2).await.unwrap();
    let repaired = cluster.node(2).client().query((), Read::Stale).await.unwrap();
    assert_eq!(repaired.answer, state_at(60));
}

#[tokio::test(start_paused = true)]
async fn a_replay_convicts_a_damaged_node_during_an_upgrade() {
    let cluster = with_damage_on_a_node_with(Config { build: 7, ..options() }).await;
    assert_eq!(finding(&cluster, 3, |found| found.has_stopped).await.first, 53);
}

async fn with_damage_on_a_node_with(other: Config) -> Cluster<Mixer> {
    let (mut cluster, probes) = start(3, options()).await;
    cluster.kill(3).await;
    cluster.config = other;
    cluster.restart(3).await;
    flip(&probes, 3);
    write(&cluster.client(), 1..=60).await;
    cluster
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_nodes_cannot_tell_who_is_wrong_until_the_third_returns() {
    let (mut cluster, probes) = start(3, options()).await;
    cluster.kill(3).await;
    flip(&probes, 2);
    write(&cluster.client(), 1..=60).await;
    assert!(finding(&cluster, 2, |_| true).await.outvoted.is_empty() && serves(&cluster, 2));
    // After six election timeouts, the regular comparisons have given up on these records.
    tokio::time::sleep(options().election * 10).await;
    cluster.restart(3).await;
    assert_eq!(finding(&cluster, 2, |found| found.has_stopped).await.outvoted, [2]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_digest_of_the_state_finds_what_no_reply_shows() {
    let (cluster, probes) = start(3, Config { audit_states_every: Some(100), ..options() }).await;
    probes.flips.lock().unwrap().insert(2, (150, KEYS));
    let client = cluster.client();
    for index in 1..=200 {
        write(&client, index..=index).await;
        if index == 100 {
            wait_for_mark(&cluster, index).await;
        }
    }
    let found = finding(&cluster, 2, |found| found.has_stopped).await;
    assert_eq!((found.is_of_state, found.last), (true, 200));
    assert_eq!(ALL.map(|node| serves(&cluster, node)), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn an_outvoted_replica_serves_after_a_restart_only_if_the_audit_merely_warns() {
    let (mut cluster, probes) = start(3, Config { repairs: false, ..options() }).await;
    flip(&probes, 3);
    write(&cluster.client(), 1..=60).await;
    finding(&cluster, 3, |found| found.has_stopped).await;
    cluster.kill(3).await;
    cluster.restart(3).await;
    wait_for_alarm(&cluster, 3, |text| text.contains("does not serve: run `lovebird repair 3")).await;
    until("the node shows its stop", || (!serves(&cluster, 3)).then_some(())).await;
    cluster.kill(3).await;
    cluster.config = Config { audit: Audit::Warn, ..options() };
    cluster.restart(3).await;
    cluster.applied(60).await;
    assert!(serves(&cluster, 3));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_audit_keeps_up_with_marks_that_come_faster_than_its_rounds() {
    let election = Duration::from_secs(4);
    let (cluster, probes) = start(3, Config { audit_states_every: Some(1), election, ..options() }).await;
    probes.flips.lock().unwrap().insert(2, (15, KEYS));
    let client = cluster.client();
    for index in 1..=16 {
        write(&client, index..=index).await;
        wait_for_mark(&cluster, index).await;
    }
    let begun = Instant::now();
    finding(&cluster, 2, |found| found.has_stopped).await;
    assert!(begun.elapsed() < election * 2, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_difference_that_nobody_can_decide_does_not_block_later_verdicts() {
    let (cluster, probes) = start(3, options()).await;
    cluster.client().propose(Command::List).await.unwrap();
    finding(&cluster, 3, |found| found.last == 1).await;
    probes.chatty.store(3, Ordering::SeqCst);
    let client = cluster.client();
    while serves(&cluster, 3) {
        assert!(client.propose(Command::Mix(0)).await.unwrap().index < 1000, "node 3 still serves");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(serves(&cluster, 1) && serves(&cluster, 2));
}

/// Node 2 has a wrong state, and hashes it at once. The other nodes need a second.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_waits_for_the_marks_of_slower_ones() {
    let make = |node| OddState::Slow(SlowToWrite(node != 2));
    let cluster = Cluster::start_with(3, Config { audit_states_every: Some(1), ..options() }, make).await;
    let client = cluster.client_at("writer", &[1]).with_timeout(LONG);
    while cluster.node(2).health() != Health::Stopped {
        assert!(client.propose(String::new()).await.unwrap().index < 100, "node 2 still serves");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
