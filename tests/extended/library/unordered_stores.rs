//! The audit of a service on disk whose replies or events have no fixed order, as those with a `HashMap`.

use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, OnDisk, Read};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_tests::in_memory::{Cluster, steady, until};

type Balances = Vec<(String, u64)>;

/// Lists the same balances in each reply and each event.
struct Lister(Balances);

impl DiskStateMachine for Lister {
    type Store = SqliteStore;
    type Command = ();
    type Reply = Balances;
    type Query = ();
    type Answer = ();

    fn apply(&self, _: &mut Transaction, context: &Context, (): ()) -> Result<Balances> {
        context.emit(&self.0);
        Ok(self.0.clone())
    }

    fn query(&self, _: &View, _: &Context, (): ()) -> Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn another_order_only_warns_but_another_value_stops_a_replica_on_disk() {
    for (third, stops) in [([("USD", 2), ("EUR", 1)], false), ([("USD", 3), ("EUR", 1)], true)] {
        // A real `HashMap` would let two replicas outvote the third only by chance.
        let make = move |node| {
            let balances = if node == 3 { third } else { [("EUR", 1), ("USD", 2)] };
            OnDisk::new(Lister(balances.map(|(currency, amount)| (currency.to_owned(), amount)).into()))
        };
        let cluster = Cluster::start_with(3, steady(), make).await;
        cluster.make_leader(1).await;
        cluster.client().propose(()).await.unwrap();
        until("node 3 finds the difference", || cluster.node(3).divergences().pop()).await;
        tokio::time::sleep(steady().election * 3).await;
        assert_eq!(cluster.node(3).divergences().iter().any(|(_, found)| found.has_stopped), stops);
        if !stops {
            cluster.node(3).client().query((), Read::Stale).await.unwrap();
            let report = cluster.node(3).endpoint().report(0).await.unwrap();
            assert!(report.troubles.concat().contains("HashMap"), "{:?}", report.troubles);
        }
    }
}
