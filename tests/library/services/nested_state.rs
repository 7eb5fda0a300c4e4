//! Deeply nested states.

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

use lovebird_tests::in_memory::{Cluster, operator, quick};

/// An unbalanced search tree. Many services keep their state in such a tree.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tree(Option<Box<(u64, Tree, Tree)>>);

#[derive(Default)]
struct SearchTree(Tree);

impl StateMachine for SearchTree {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Snapshot = Tree;

    fn apply(&mut self, _: &Context, number: u64) {
        let mut place = &mut self.0;
        while place.0.is_some() {
            let node = place.0.as_mut().unwrap();
            place = if number < node.0 { &mut node.1 } else { &mut node.2 };
        }
        place.0 = Some(Box::new((number, Tree::default(), Tree::default())));
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        fn depth(tree: &Tree) -> u64 {
            tree.0.as_ref().map_or(0, |node| 1 + depth(&node.1).max(depth(&node.2)))
        }
        depth(&self.0)
    }

    fn snapshot(&self, _version: u32) -> Tree {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, tree: Tree) {
        self.0 = tree;
    }
}

/// Encoding a deeply nested state needs a large stack. So every thread that encodes the state must have a large stack, like the thread that
/// runs `apply`.
#[tokio::test(start_paused = true)]
async fn a_deeply_nested_state_is_written_to_a_snapshot() {
    let mut cluster = Cluster::start_with(1, quick(), |_| SearchTree::default()).await;
    let client = cluster.client_at("client", &[1]);
    let numbers: Vec<u64> = (0..3000).collect();
    for result in client.propose_all(&numbers).await.unwrap() {
        result.unwrap();
    }
    let operator = operator(&cluster, &[1]);
    operator.take_snapshot().await.unwrap();
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.applied(3000).await;
    cluster.kill_all().await;
}
