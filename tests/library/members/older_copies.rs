//! A node with an older copy of its data directory has forgotten votes and entries, so the cluster must refuse it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::StartError;
use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_core::ports::metadata_store::Run;
use lovebird_core::ports::transport::{AppendRequest, Hello, Route, VoteRequest};
use lovebird_storage::MemoryDisk;
use lovebird_storage::MetadataFile;
use lovebird_storage::disk::Space;

use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::{Cluster, LONG, Sum, increment, quick, steady, stop_reason, until};

/// Returns three nodes that have applied `writes` records. Also returns the ids of the leader and of one follower.
async fn cluster(options: Config, writes: u64) -> (Cluster<Sum>, u64, u64) {
    let cluster = Cluster::start_with(3, options, Sum::for_node).await;
    increment(&cluster, &cluster.ids(), writes).await;
    cluster.applied(writes).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    (cluster, leader, follower)
}

/// Waits until `follower` has acknowledged the record `index`. A follower may apply a record before that.
async fn until_acknowledged(cluster: &Cluster<Sum>, leader: u64, follower: u64, index: u64) {
    until("the leader has the acknowledgement", || {
        let member = cluster.node(leader).status().members.into_iter().find(|m| m.id == follower)?;
        (member.following?.held >= index).then_some(())
    })
    .await;
}

fn assert_refused(started: Result<(), StartError>, reason: &str) {
    let error = started.unwrap_err();
    assert!(matches!(error, StartError::OldCopy { .. }), "{error}");
    assert!(error.to_string().contains(reason), "{error}");
}

#[tokio::test(start_paused = true)]
async fn copy_from_before_the_last_start_is_refused_by_a_node_that_saw_that_start() {
    let (mut cluster, leader, follower) = cluster(quick(), 2).await;
    cluster.kill(follower).await;
    let copy = cluster.disk(follower).copy();
    cluster.restart(follower).await;
    cluster.applied(2).await;
    cluster.kill(follower).await;
    // Also stops the leader, because the leader could refuse the copy for another reason: it knows which entries the follower has
    // acknowledged.
    cluster.kill(leader).await;
    cluster.put_disk(follower, copy.copy());
    assert_refused(cluster.start_again(follower, IfEmpty::Form).await, "a later run");
    // After the refusal, the directory is marked as an older copy. So the start fails even if no other node is running.
    cluster.kill_all().await;
    assert_refused(cluster.start_again(follower, IfEmpty::Form).await, "an earlier start");
}

#[tokio::test(start_paused = true)]
async fn copy_of_the_running_directory_is_refused_by_the_leader_that_got_acknowledgements_since() {
    // With this long election timeout, the same node stays the leader. A new leader would not know the follower's acknowledgements.
    let options = Config { election: Duration::from_secs(3), ..quick() };
    let (mut cluster, leader, follower) = cluster(options, 2).await;
    let copy = cluster.disk(follower).copy();
    increment(&cluster, &[leader], 3).await;
    cluster.applied(5).await;
    until_acknowledged(&cluster, leader, follower, 5).await;
    cluster.kill(follower).await;
    cluster.put_disk(follower, copy);
    assert_refused(cluster.start_again(follower, IfEmpty::Form).await, "which it held");
    increment(&cluster, &[leader], 1).await;
}

/// A follower's acknowledgements say which entries are in the follower's log. A leader sends no acknowledgements, so it tells its followers
/// directly which entries are in its own log. So the other nodes can also detect an older copy of a leader's disk.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn copy_of_the_leaders_running_directory_is_refused_by_the_next_leader() {
    let (mut cluster, leader, follower) = cluster(steady(), 2).await;
    let copy = cluster.disk(leader).copy();
    let copied = cluster.last_entry(leader);
    increment(&cluster, &[leader], 3).await;
    cluster.applied(5).await;
    // Two followers can commit without the leader's disk. So wait until the leader has reported a newer entry as durable.
    let (witness, id) = (cluster.node(follower).endpoint(), cluster.node(follower).status().cluster.id);
    let hello = Hello { cluster: id, from: RaftId::new(leader, leader), ..Hello::default() };
    let reported = async {
        while witness.hello(hello.clone()).await.unwrap().held.map(|held| held.last) <= copied {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(LONG, reported).await.expect("the leader reports its durable entries");
    cluster.kill(leader).await;
    let others = cluster.others(leader);
    let next = cluster.leader_among(&others).await;
    increment(&cluster, &[next], 1).await;
    cluster.put_disk(leader, copy);
    assert_refused(cluster.start_again(leader, IfEmpty::Form).await, "which it held");

    // `repair --data` moves only a marked directory aside.
    let metadata = MetadataFile::new(Arc::new(cluster.disk(leader).clone()), Path::new(""));
    assert!(!metadata.load().unwrap().is_old_copy);
    let node = cluster.open(leader, IfEmpty::Form).await.unwrap();
    node.access().note_repair_request();
    assert_refused(node.join().await, "which it held");
    assert!(metadata.load().unwrap().is_old_copy);
}

/// A node on an older copy of its disk may ask for votes before any other node has refused it. So the voters must refuse this node, too.
#[tokio::test(start_paused = true)]
async fn nobody_votes_for_an_older_copy() {
    let (cluster, leader, follower) = cluster(quick(), 1).await;
    until("the leader knows of the follower's start", || cluster.remembers(leader, follower)).await;
    let status = cluster.node(leader).status();
    // In this cluster, the number of a node's first incarnation equals the node's id.
    let (from, to) = (RaftId::new(follower, follower), RaftId::new(leader, leader));
    let route = Route { cluster: status.cluster.id, cluster_key: status.cluster.key, group: 0, from, to };
    let last = cluster.last_entry(follower);
    let vote = Vote { term: status.term + 1, node: from, committed: false };
    let runs = vec![Run { number: 1, token: 7 }];
    let request = VoteRequest { vote, last, leadership_transfer: true, runs };
    let refused = cluster.node(leader).endpoint().pre_vote(route, request).await.unwrap_err();
    assert!(refused.to_string().contains("older copy"), "{refused}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn copy_that_was_started_alone_stops_when_it_meets_the_others() {
    // Only the leader can detect a copy from the same run, and only until the next election.
    for (from_earlier_run, options) in [(false, steady()), (true, quick())] {
        let (mut cluster, leader, follower) = cluster(options, 2).await;
        if from_earlier_run {
            cluster.kill(follower).await;
        }
        let copy = cluster.disk(follower).copy();
        if from_earlier_run {
            cluster.restart(follower).await;
        }
        increment(&cluster, &[leader], 3).await;
        cluster.applied(5).await;
        if !from_earlier_run {
            until_acknowledged(&cluster, leader, follower, 5).await;
        }
        cluster.kill(follower).await;
        cluster.put_disk(follower, copy);
        cluster.isolate(follower);
        cluster.restart(follower).await;
        cluster.rejoin(follower);
        let reason = stop_reason(cluster.node(follower)).await;
        assert!(matches!(&reason, Stopped::Refused(text) if text.contains("older copy")), "{reason}");
        increment(&cluster, &[leader], 1).await;
    }
}

/// Anybody can send a message in the name of a member.
#[tokio::test(start_paused = true)]
async fn forged_message_does_not_make_a_directory_look_like_an_older_copy() {
    let (mut cluster, leader, follower) = cluster(quick(), 2).await;
    let id = |node| {
        let members = cluster.node(leader).status().members;
        let member = members.into_iter().find(|member| member.id == node).unwrap();
        RaftId::new(node, member.incarnation)
    };
    let (from, to, id_of_cluster) = (id(leader), id(follower), cluster.node(leader).status().cluster.id);
    let runs = vec![Run { number: u64::MAX, token: 7 }];
    let forged = Hello { cluster: id_of_cluster, from: to, runs, ..Hello::default() };
    assert!(!cluster.node(leader).endpoint().hello(forged).await.unwrap().remembers_run);
    let vote = Vote { term: cluster.node(leader).status().term, node: from, committed: true };
    let acknowledged = Some(EntryId::new(vote.term, u64::MAX));
    let request = AppendRequest { acknowledged, held: acknowledged, ..empty_append(vote) };
    let route = Route { cluster: id_of_cluster, cluster_key: 0, group: 0, from, to };
    let requests = stream::iter([request]).boxed();
    let mut replies = cluster.node(follower).endpoint().append(route, requests).await.unwrap();
    assert!(replies.next().await.is_none());
    cluster.kill(follower).await;
    cluster.restart(follower).await;
    increment(&cluster, &[leader], 1).await;
    cluster.applied(3).await;
}

/// A crash loses no durable data, so the other nodes must not refuse the directory as an older copy.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn node_that_crashes_repeatedly_can_always_rejoin() {
    let (mut cluster, leader, follower) = cluster(quick(), 2).await;
    for _ in 0..5 {
        cluster.kill(follower).await;
        increment(&cluster, &[leader], 1).await;
        cluster.restart(follower).await;
    }
    cluster.applied(7).await;
}

/// Returns three nodes and an older copy of the leader's disk. After the copy was made, the leader and the first follower stored more
/// entries. Then the leader was stopped. The second follower does not have these entries, so it would vote for a node on the older copy.
async fn outdated_leader() -> (Cluster<Sum>, u64, [u64; 2], MemoryDisk) {
    let (mut cluster, leader, witness) = cluster(Config::default(), 1).await;
    let behind = cluster.others(leader)[1];
    let known = || cluster.remembers(witness, leader).and(cluster.remembers(behind, leader));
    until("the others know of the leader's start", known).await;
    let copy = cluster.disk(leader).copy();
    cluster.isolate(behind);
    // The disk of the first follower is full. The follower's log can still write to the current segment, but no file can grow.
    cluster.disk(witness).set_space(Space::Full);
    increment(&cluster, &[leader], 3).await;
    until("the witness has applied all", || (cluster.node(witness).status().applied == 4).then_some(()))
        .await;
    cluster.kill(leader).await;
    cluster.rejoin(behind);
    (cluster, leader, [witness, behind], copy)
}

/// The first follower must refuse the older copy at once. The follower cannot store anything, and its messages to the leader's old address
/// are lost.
#[tokio::test(start_paused = true)]
async fn older_copy_does_not_lead_before_it_has_asked_the_others() {
    let (mut cluster, leader, others, copy) = outdated_leader().await;
    let old_address = cluster.address(leader);
    cluster.network.register(&old_address, cluster.node(others[0]).endpoint());
    for node in others {
        cluster.network.cut(&cluster.address(node), &old_address);
    }
    cluster.put_disk(leader, copy);
    cluster.move_to(leader, "elsewhere");
    assert_refused(cluster.start_again(leader, IfEmpty::Form).await, "which it held");
    let next = cluster.leader_among(&others).await;
    assert_eq!(next, others[0], "the other node lacks acknowledged entries");
    cluster.kill_all().await;
}

/// Somebody started the node on a copy of its directory by mistake, and the cluster refused the copy.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn original_directory_is_accepted_after_its_copy_was_refused() {
    let (mut cluster, leader, _, copy) = outdated_leader().await;
    let original = cluster.disk(leader).clone();
    cluster.put_disk(leader, copy);
    assert_refused(cluster.start_again(leader, IfEmpty::Form).await, "which it held");
    cluster.put_disk(leader, original);
    cluster.start_again(leader, IfEmpty::Form).await.unwrap();
    cluster.applied(4).await;
    cluster.kill_all().await;
}
