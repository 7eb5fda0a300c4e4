use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::services::Model;
use lovebird::{Client, Context, Encoding, Read, Service, StateMachine};
use lovebird_core::service::Erased;
use lovebird_tests::in_memory::{ALL, Cluster, LONG, restart_all, until};

/// In bincode, this command begins like a self-describing value.
type Item = ([u8; 4], u8);

fn item(number: u8) -> Item {
    ([0xff, 0xd9, 0xd9, 0xf7], number)
}

/// Its second version switches the encoding.
#[derive(Default)]
struct Items<const VERSION: u32>(Vec<u8>);

impl<const VERSION: u32> StateMachine for Items<VERSION> {
    type Command = Item;
    type Reply = Item;
    type Query = ();
    type Answer = Vec<u8>;
    type Snapshot = Vec<u8>;

    const VERSION: u32 = VERSION;
    const ENCODING: Encoding = if VERSION == 1 { Encoding::Bincode } else { Encoding::SelfDescribing };
    const ENCODING_SINCE: u32 = VERSION;

    fn apply(&mut self, context: &Context, item: Item) -> Item {
        self.0.push(item.1);
        context.emit(&item);
        item
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u8> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u8> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, items: Vec<u8>) {
        self.0 = items;
    }
}

/// A node of either build, with the clients of the new one.
struct Build(Erased);

impl Service for Build {
    type Proposal = Item;
    type Command = Item;
    type Reply = Item;
    type Query = ();
    type Answer = Vec<u8>;
    type Snapshot = Vec<u8>;

    const MODEL: Model = Model::StateMachine;
    const DESCRIBED_SINCE: Option<u32> = Some(2);

    fn erase(self) -> Erased {
        self.0
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_running_service_switches_with_old_and_new_clients() {
    let upgraded = Arc::new(AtomicU64::new(0));
    let seen = upgraded.clone();
    let make = move |id| {
        Build(if id > seen.load(Ordering::SeqCst) {
            Items::<1>::default().erase()
        } else {
            Items::<2>::default().erase()
        })
    };
    let mut cluster = Cluster::new(3, make).started().await;
    let old = Client::<Items<1>>::over(&cluster.network.transport("old"), ALL.map(|id| cluster.address(id)))
        .with_timeout(LONG);
    let (new, mut items) = (cluster.client(), (0..).map(item));
    let mut outputs = new.outputs::<Item>(1);
    for id in ALL {
        upgraded.store(id, Ordering::SeqCst);
        cluster.shut_down(id).await;
        cluster.restart(id).await;
        if id == 3 {
            until("the switch", || {
                ALL.iter().all(|id| cluster.node(*id).status().versions.service == 2).then_some(())
            })
            .await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let mut done = join_all(items.by_ref().take(3).map(|item| new.propose(item))).await;
        done.push(new.attempt(items.next().unwrap()).unwrap().outcome().await);
        done.push(old.propose(items.next().unwrap()).await);
        for done in done.into_iter().map(Result::unwrap) {
            let (output, expected) = (outputs.next().await.unwrap(), item(done.index as u8 - 1));
            assert_eq!(
                (done.reply, output.command, output.events),
                (expected, Some(expected), vec![expected])
            );
        }
        cluster.assert_equal_states().await;
    }
    assert!(old.subscribe(10).next().await.is_ok());
    assert!(old.subscribe(11).next().await.unwrap_err().to_string().contains("another `ENCODING`"));
    assert!(ALL.iter().all(|id| cluster.node(*id).divergences().is_empty()));
    restart_all(&mut cluster).await;
    for answered in [old.query((), Read::Linearizable).await, new.query((), Read::Linearizable).await] {
        assert_eq!(answered.unwrap().answer, Vec::from_iter(0..15));
    }
}
