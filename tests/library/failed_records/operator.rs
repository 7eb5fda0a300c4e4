//! Replicas park, and an operator decides.

use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::events;
use lovebird::operations::{Change, FailureKind, Standing};
use lovebird::{FailedRecords, Primary, Read};
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::rescue::{Join, rescue};
use lovebird_tests::in_memory::{ALL, Cluster, operator, restart_all};
use lovebird_tests::network::{Fault, faulty_network};

use lovebird_tests::services::fragile::*;

#[tokio::test(start_paused = true)]
async fn parked_nodes_name_the_record_and_serve_their_other_groups_also_after_a_restart() {
    let weak = Weak::new(&ALL);
    let mut cluster =
        three(&weak, FailedRecords::park()).with_groups("lists", 2, move |_| weak.service(1)).started().await;
    let lists = cluster.groups::<Fragile>("lists").await;
    cluster.client().propose(1).await.unwrap();
    poison(&cluster).await;
    lists.group(1).clone().with_timeout(Duration::from_secs(3)).propose(POISON).await.unwrap_err();
    let operator = cluster.operator();
    for reply in 1..=3 {
        until_trouble(&operator, "waits before record 2, because the service panics").await;
        until_trouble(&operator, "lovebird skip 1 --group lists/1").await;
        assert_eq!(lists.group(0).propose(5).await.unwrap().reply, reply);
        assert_eq!(cluster.client().query((), Read::AtLeast(1)).await.unwrap().answer, [1]);
        if reply < 3 {
            restart_all(&mut cluster).await;
        }
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    for (index, reason) in [(1, "has applied it"), (3, "waits before record 2 instead")] {
        let refusal = operator.skip(index).await.unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
    operator.skip(2).await.unwrap();
    operator.skip(2).await.unwrap();
    let group = operator.directory().await.unwrap().unwrap().find("lists/1").unwrap();
    operator.for_group(group).skip(1).await.unwrap();
    assert_eq!(cluster.client().propose(2).await.unwrap().reply, 2);
    assert_eq!(lists.group(1).propose(2).await.unwrap().reply, 1);
    cluster.assert_equal_states().await;
    for (_, records) in operator.failed_records().await {
        let [record] = &records.unwrap()[..] else { panic!("not one record") };
        assert_eq!((record.index, record.failure, record.is_skipped), (2, Some(FailureKind::Panic), true));
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrected_build_applies_a_parked_record() {
    let weak = Weak::new(&ALL);
    let mut cluster = three(&weak, FailedRecords::park()).started().await;
    poison(&cluster).await;
    weak.set(&[]);
    restart_all(&mut cluster).await;
    assert_eq!(numbers(&cluster).await, [POISON]);
}

#[tokio::test(start_paused = true)]
async fn an_absent_member_that_applies_the_record_gives_its_state_up_after_a_skip_at_risk() {
    let weak = Weak::new(&ALL);
    let mut cluster = three(&weak, FailedRecords::park()).started().await;
    cluster.client().propose(1).await.unwrap();
    poison(&cluster).await;
    cluster.shut_down(3).await;
    cluster.isolate(3);
    weak.set(&[1, 2]);
    cluster.restart(3).await;
    until_applied(&cluster, 3, 2).await;

    let refusal = cluster.operator().skip(2).await.unwrap_err().to_string();
    assert!(refusal.contains("node 3 does not answer"), "{refusal}");
    cluster.operator().skip_accepting_risk(2).await.unwrap();
    cluster.client_at("client", &[1, 2]).propose(2).await.unwrap();
    cluster.rejoin(3);
    for _ in 0..2 {
        assert_eq!(
            cluster.client_at("client", &[3]).query((), Read::Linearizable).await.unwrap().answer,
            [1, 2]
        );
        restart_all(&mut cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_has_stopped_without_the_setting_gets_it_and_goes_on() {
    let mut cluster = three(&Weak::new(&ALL), FailedRecords::park());
    cluster.config.failed_records = None;
    let mut cluster = cluster.started().await;
    cluster.client().propose(1).await.unwrap();
    poison(&cluster).await;
    cluster.config.failed_records = Some(FailedRecords::skip());
    restart_all(&mut cluster).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    until_trouble(&cluster.operator(), "--accept-risk").await;
    cluster.operator().skip_accepting_risk(2).await.unwrap();
    assert_eq!(numbers(&cluster).await, [1]);

    // A new member without the setting could apply the record.
    cluster.config.failed_records = None;
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Learner };
    cluster.operator().change(add, None, |_| ()).await.unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.client_at("client", &[4]).query((), Read::AtLeast(2)).await.unwrap().answer, [1]);
    cluster.operator().change(Change::Remove { node: 4 }, None, |_| ()).await.unwrap();

    // From now on, the members have their proofs.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_skipped(&cluster.client().propose(POISON).await.unwrap_err());
}

#[tokio::test(start_paused = true)]
async fn only_an_operator_skips_an_outcome_and_the_primary_then_forgets_it() {
    let weak = Weak::new(&ALL);
    let make = move |node| Primary(weak.service(node));
    let cluster = Cluster::new(3, make).with_failed_records(FailedRecords::skip()).started().await;
    let client = cluster.client();
    let (outcome, ()) = tokio::join!(client.propose(POISON), async {
        until_trouble(&cluster.operator(), "the primary may have computed later records").await;
        cluster.operator().skip_accepting_risk(1).await.unwrap();
    });
    assert_skipped(&outcome.unwrap_err());
    client.propose(1).await.unwrap();
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, [1]);
}

#[tokio::test(start_paused = true)]
async fn only_an_operator_skips_the_command_of_a_link_and_the_link_then_continues() {
    let weak = Weak::new(&ALL);
    let cluster = Cluster::new(1, move |node| weak.service(node))
        .with_failed_records(FailedRecords::skip())
        .with_groups("source", 1, |_| Weak::new(&[]).service(1))
        .with_feed(|_| {
            events::<Fragile, u64>("source").link_to_first::<Fragile, _>("copy", |number| [number])
        })
        .started()
        .await;
    let source = cluster.groups::<Fragile>("source").await;
    for number in [1, POISON, 2] {
        source.group(0).propose(number).await.unwrap();
    }
    until_trouble(&cluster.operator(), "it comes from a link or a source").await;
    cluster.operator().skip(2).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(numbers(&cluster).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_rescued_node_that_has_missed_a_verdict_does_not_apply_the_command_that_was_reported_as_skipped() {
    for joins in [false, true] {
        let weak = Weak::new(&ALL);
        let mut cluster = three(&weak, FailedRecords::skip());
        // Node 3 answers and promises, but neither gets the verdict nor can ask for it.
        cluster.network = faulty_network(|message| {
            matches!(
                (message.from, message.kind, message.to),
                (_, "verdict", "node-3") | ("node-3", "testify", _)
            )
            .then_some(Fault::Loss)
        });
        let mut cluster = cluster.started().await;
        cluster.make_leader(1).await;
        let client = cluster.client_at("client", &[1]);
        client.propose(1).await.unwrap();
        assert_skipped(&client.propose(POISON).await.unwrap_err());
        cluster.kill_all().await;

        let disk = Arc::new(cluster.disk(3).mount());
        match joins {
            false => rescue(disk, "".as_ref(), ClusterId(7)).unwrap(),
            true => Join::look(&*disk, &["".into()]).unwrap().rescue(disk, ClusterId(7)).unwrap(),
        };
        weak.set(&[]);
        cluster.restart(3).await;
        let client = cluster.client_at("client", &[3]).with_timeout(Duration::from_secs(3));
        let early = client.query((), Read::Linearizable).await;
        assert!(early.is_err(), "{early:?}");
        let operator = operator(&cluster, &[3]);
        until_trouble(&operator, "lovebird skip 2").await;
        operator.skip_accepting_risk(2).await.unwrap();
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, [1]);
    }
}
