//! A trial restore reaches no other system until an operator declares it real.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::feeds::{self, FIRST, InMemory};
use lovebird::{NodeBuilder, Read};
use lovebird_tests::in_memory::until;
use lovebird_tests::real_node::{RealNode, save};
use lovebird_tests::services::shop::{Ledger, Shop, sales, sell, until_feed};
use tokio::time::sleep;

use crate::reshapes::site::{CLUSTER, Successor};
use crate::sources::queue::Queue;

/// Each part that runs would have begun within this time.
const FIVE_POLLS: Duration = Duration::from_secs(1);

/// The names of the tasks that have run.
#[derive(Clone, Default)]
struct Tasks(Arc<Mutex<BTreeSet<&'static str>>>);

impl Tasks {
    fn note(&self, name: &'static str) -> std::future::Ready<()> {
        self.0.lock().unwrap().insert(name);
        std::future::ready(())
    }

    fn count(&self) -> usize {
        self.0.lock().unwrap().len()
    }

    fn add_to(&self, builder: NodeBuilder<Shop>) -> NodeBuilder<Shop> {
        let (leader, single) = (self.clone(), self.clone());
        builder.on_leader(move |_| leader.note("on_leader")).on_one_node(move |_| single.note("on_one_node"))
    }
}

/// A stopped trial that has the sale 1.
async fn trial() -> RealNode<Shop> {
    let mut machine = RealNode::new(CLUSTER, Shop::default);
    machine.start().await.client().propose(sell([1])).await.unwrap();
    let backup = machine.path("backup.snapshot");
    save(machine.operator().export().await.unwrap(), &backup).await;
    assert!(!machine.operator().declare_real().await.unwrap(), "the first cluster is no trial");
    machine.stop().await;
    machine.import_as_trial(&[backup]);
    machine
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trial_with_one_group_runs_no_task_even_after_a_restart() {
    let (mut machine, tasks) = (trial().await, Tasks::default());
    let program = tasks.clone();
    machine.set_program(move |builder| program.add_to(builder));
    for number in [2, 3] {
        let node = machine.start().await;
        node.client().propose(sell([number])).await.unwrap();
        sleep(FIVE_POLLS).await;
        assert_eq!(tasks.count(), 0);
        assert!(node.access().trouble_kinds().contains(&"trial"));
        until("the trial is ready", || node.access().is_ready().then_some(())).await;
        machine.stop().await;
    }
    let node = machine.start().await;
    assert!(machine.operator().declare_real().await.unwrap());
    assert!(!node.access().trouble_kinds().contains(&"trial"));
    until("both tasks run", || (tasks.count() == 2).then_some(())).await;
    machine.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_trial_runs_only_what_stays_in_the_cluster() {
    let mut machine = trial().await;
    let tasks = Tasks::default();
    let queue = Queue::default();
    queue.insert(7..8);
    let sinks = [(); 3].map(|()| Ledger::new());
    let view = InMemory::new(|numbers: &mut Vec<u64>, _, number| numbers.push(number));
    let own = [
        sales("b").exactly_once("report", sinks[0].clone()),
        sinks[1].at_least_once("mail", sales("b")),
        sales("b").link::<Shop, _>("copy", "c", |number| [sell([number])]),
        sales("c").view("index", view.clone()).feed(),
    ];
    let (program, source) = (tasks.clone(), queue.to_shops::<Shop>("d"));
    machine.set_program(move |builder| {
        let builder =
            ["b", "c", "d"].into_iter().fold(builder, |it, name| it.groups(name, 1, Shop::for_group));
        let of_shard = program.clone();
        let builder = builder.on_shard_leader::<Shop, _>("b", move |_| of_shard.note("on_shard_leader"));
        own.iter().cloned().fold(program.add_to(builder).source(source.clone()), NodeBuilder::feed)
    });
    let node = machine.start().await;
    let remote = sales(FIRST).starting_now().exactly_once("remote", sinks[2].clone());
    let outside = tokio::spawn(feeds::run(CLUSTER, [machine.address()], [remote]));
    let operator = machine.operator();

    // A link and a view bring the sale 2 through two groups.
    node.groups::<Shop>("b").await.unwrap().group(0).propose(sell([2])).await.unwrap();
    until("the view has the sale", || (view.read(0, Vec::clone) == [2]).then_some(())).await;
    // The other process has chosen where it begins once its cursor is after the sale 1.
    until_feed(&operator, "remote", 0, |at| at.cursor == 1).await;
    node.client().propose(sell([3])).await.unwrap();
    sleep(FIVE_POLLS).await;
    let imported = node.groups::<Shop>("d").await.unwrap().group(0);
    assert!(imported.query((), Read::Linearizable).await.unwrap().answer.is_empty());
    for sink in &sinks {
        assert_eq!(sink.stored().calls, 0);
        assert!(sink.first().is_empty());
    }
    assert_eq!(tasks.count(), 0);

    operator.declare_real().await.unwrap();
    let are_delivered = || sinks.each_ref().map(|sink| sink.first()) == [[2], [2], [3]];
    until("all feeds deliver", || are_delivered().then_some(())).await;
    until("all tasks run", || (tasks.count() == 3).then_some(())).await;
    until("the source is read", || (queue.state().forgotten == 1).then_some(())).await;
    outside.abort();
    machine.stop().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_reshape_makes_a_trial_only_of_a_trial() {
    for is_trial in [true, false] {
        let mut machine = trial().await;
        machine.set_program(|builder| builder.groups("b", 1, Shop::for_group));
        machine.start().await.groups::<Shop>("b").await.unwrap().propose(sell([2])).await.unwrap();
        if !is_trial {
            machine.operator().declare_real().await.unwrap();
        }
        let successor = Successor::new(NodeBuilder::new(Shop::default).groups("b", 2, Shop::for_group));
        successor.reshape().run([machine.address()]).await.unwrap();
        machine.stop().await;
        let site = successor.start().await;
        assert_eq!(site.operator().is_trial().await.unwrap(), is_trial);
        site.stop().await;
    }
}
