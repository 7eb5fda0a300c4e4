//! A service whose commands can be large or deeply nested.

use lovebird::{Context, PrimaryBackup, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub enum Tree {
    Leaf(Vec<u64>),
    Node(Box<Tree>),
}

impl Tree {
    /// A leaf with `count` numbers below `depth` nodes.
    pub fn new(depth: u32, count: u64) -> Tree {
        (0..depth).fold(Tree::Leaf(vec![1; count as usize]), |tree, _| Tree::Node(Box::new(tree)))
    }
}

/// Counts the numbers in all leaves. An answer holds this count, and a list of the length that the query names.
#[derive(Clone, Default)]
pub struct Trees(u64);

impl StateMachine for Trees {
    type Command = Tree;
    type Reply = u64;
    type Query = u64;
    type Answer = (u64, Vec<u64>);
    type Snapshot = u64;

    const VERSION: u32 = 2;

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

    fn query(&self, _: &Context, length: u64) -> (u64, Vec<u64>) {
        (self.0, vec![1; length as usize])
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

impl PrimaryBackup for Trees {
    type Request = u64;

    /// Returns a leaf with `request` numbers. If `request` is 0, the leaf has as many numbers as the service has counted.
    fn execute(&self, _: &Context, request: u64) -> Tree {
        Tree::new(0, if request == 0 { self.0 } else { request })
    }
}
