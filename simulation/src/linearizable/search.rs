//! The search for the order of one object's operations.
//!
//! A *node* is a sequence of placed operations, with the state after them. The nodes form a tree, and its root is the empty sequence. A
//! heap holds the nodes that the search has not tried yet, with the most promising node first.
//!
//! The search has one current node. The timeline holds the calls and returns of all operations that are not placed in the current node. To
//! move to another node, the search removes some operations from the timeline, and puts others back. This is fast, because the next node is
//! usually a child of the current node.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use super::bit_set::{BitSet, is_subset};
use super::timeline::Timeline;
use super::{Contradiction, History, Model, Verdict};

/// The value for "no node", "no timeline entry" and "no operation".
pub(super) const NONE: usize = usize::MAX;

/// A node of the tree: the last placed operation, and the parent node.
struct Node<S> {
    parent: usize,
    /// The number of the last placed operation (see `Search::operations`). The root has no operation, so its value is `NONE`.
    operation: usize,
    /// Number of placed operations.
    depth: usize,
    state: S,
}

/// The priority of a node. Nodes with more explained answers come first. Among nodes with equally many explained answers, nodes with fewer
/// operations without an answer come first. If this number is also equal, newer nodes come first.
type Priority = (usize, Reverse<usize>, usize);

/// Remembers how the search has reached each state. For each state and each set of explained answers, the map has a list. Each entry of the
/// list belongs to one order that led to this state. The entry is the set of this order's operations without an answer.
type Memory<S> = HashMap<S, HashMap<Box<[u64]>, Vec<Box<[u64]>>>>;

struct Search<'a, M: Model> {
    model: &'a M,
    history: &'a History<M>,
    /// Positions of this part's operations in the history. Operations with an answer come first. The operations without an answer begin at
    /// the index `answered`. Both groups are sorted by call time. In this module, the number of an operation is its index in this list.
    operations: Vec<usize>,
    answered: usize,
    /// For each operation without an answer: the previous operation that has the same input and also has no answer.
    duplicates: Vec<usize>,
    /// For each operation with an answer: whether it leaves the state unchanged.
    read_only: Vec<bool>,
    timeline: Timeline,
    nodes: Vec<Node<M::State>>,
    frontier: BinaryHeap<Priority>,
    memory: Memory<M::State>,
    /// The nodes on the path from the root to the current node, without the root.
    path: Vec<usize>,
    /// The placed operations with an answer.
    placed: BitSet,
    /// The placed operations without an answer.
    used: BitSet,
    /// For each operation: whether it has fitted at any point of the search.
    has_fitted: Vec<bool>,
    steps: u64,
}

/// Searches for an order of the operations of one part. `operations` has the positions of these operations in the history.
pub(super) fn search<M: Model>(
    model: &M,
    initial: M::State,
    history: &History<M>,
    operations: &[usize],
    steps_max: u64,
) -> Verdict<M::State> {
    let mut search = Search::new(model, initial, history, operations);
    let mut longest = (0, 0);
    while let Some((explained, _, node)) = search.frontier.pop() {
        search.move_to(node);
        if explained == search.answered {
            return Verdict::Linearizable(search.order(node));
        }
        if !search.is_new(node) {
            continue;
        }
        if explained > longest.0 {
            longest = (explained, node);
        }
        search.expand(node, explained);
        if search.steps > steps_max {
            return Verdict::GaveUp(search.contradiction(longest.1));
        }
    }
    Verdict::Not(search.contradiction(longest.1))
}

impl<'a, M: Model> Search<'a, M> {
    fn new(model: &'a M, initial: M::State, history: &'a History<M>, operations: &[usize]) -> Self {
        let output = |at: usize| history[at].returned.as_ref().map(|(_, output)| output);
        let is_read_only = |&at: &usize| model.is_read_only(&history[at].input, output(at));
        // A read without an answer cannot contradict any order, so it is left out.
        let mut operations: Vec<usize> =
            operations.iter().copied().filter(|at| output(*at).is_some() || !is_read_only(at)).collect();
        operations.sort_by_key(|&at| (history[at].returned.is_none(), history[at].called));
        let answered = operations.partition_point(|&at| history[at].returned.is_some());
        let duplicates = (answered..operations.len())
            .map(|number| {
                let input = &history[operations[number]].input;
                let before = (answered..number)
                    .rev()
                    .find(|&duplicate| history[operations[duplicate]].input == *input);
                before.unwrap_or(NONE)
            })
            .collect();
        let times = |&at: &usize| {
            let operation = &history[at];
            (operation.called, operation.returned.as_ref().map(|(returned, _)| *returned))
        };
        Search {
            model,
            history,
            answered,
            duplicates,
            read_only: operations[..answered].iter().map(is_read_only).collect(),
            timeline: Timeline::new(&operations.iter().map(times).collect::<Vec<_>>()),
            nodes: vec![Node { parent: NONE, operation: NONE, depth: 0, state: initial }],
            frontier: BinaryHeap::from([(0, Reverse(0), 0)]),
            memory: HashMap::new(),
            path: Vec::new(),
            placed: BitSet::new(answered),
            used: BitSet::new(operations.len() - answered),
            has_fitted: vec![false; operations.len()],
            operations,
            steps: 0,
        }
    }

    /// Makes `node` the current node.
    fn move_to(&mut self, node: usize) {
        let mut missing = Vec::new();
        let mut at = node;
        while self.nodes[at].depth > 0 && self.path.get(self.nodes[at].depth - 1) != Some(&at) {
            missing.push(at);
            at = self.nodes[at].parent;
        }
        while self.path.len() > self.nodes[at].depth {
            if let Some(last) = self.path.pop() {
                let operation = self.nodes[last].operation;
                self.timeline.link(operation);
                self.mark(operation, false);
            }
        }
        for &next in missing.iter().rev() {
            let operation = self.nodes[next].operation;
            self.timeline.unlink(operation);
            self.mark(operation, true);
            self.path.push(next);
        }
    }

    fn mark(&mut self, operation: usize, placed: bool) {
        match operation.checked_sub(self.answered) {
            None => self.placed.set(operation, placed),
            Some(without_answer) => self.used.set(without_answer, placed),
        }
    }

    /// Checks whether the search must continue from the current node. If everything that can follow this node can also follow an earlier
    /// node, returns `false`. Otherwise, remembers the current node and returns `true`.
    fn is_new(&mut self, node: usize) -> bool {
        let state = &self.nodes[node].state;
        let by_placed = match self.memory.get_mut(state) {
            Some(by_placed) => by_placed,
            None => self.memory.entry(state.clone()).or_default(),
        };
        let used = self.used.words();
        let known = by_placed.entry(self.placed.key()).or_default();
        let is_new = !known.iter().any(|less| is_subset(less, used));
        if is_new {
            known.push(used.into());
        }
        is_new
    }

    /// Creates the children of the current node.
    fn expand(&mut self, node: usize, explained: usize) {
        let used = self.nodes[node].depth - explained;
        let first = self.nodes.len();
        for number in self.timeline.candidates() {
            let without_answer = number.checked_sub(self.answered);
            if let Some(without_answer) = without_answer
                && self.duplicates[without_answer] != NONE
                && !self.used.has(self.duplicates[without_answer] - self.answered)
            {
                continue;
            }
            let operation = &self.history[self.operations[number]];
            let output = operation.returned.as_ref().map(|(_, output)| output);
            let Node { state, depth, .. } = &self.nodes[node];
            self.steps += 1;
            let Some(next) = self.model.step(state, &operation.input, output) else { continue };
            if without_answer.is_some() && next == *state {
                continue;
            }
            self.has_fitted[number] = true;
            let child = Node { parent: node, operation: number, depth: depth + 1, state: next };
            if self.read_only.get(number) == Some(&true) {
                // This operation does not change the state, so everything that can follow the current node can also follow this operation.
                // No other child is needed.
                self.nodes.truncate(first);
                self.nodes.push(child);
                break;
            }
            self.nodes.push(child);
        }
        // The candidates are sorted by call time, and the earliest call must be tried first. But if several nodes have the same priority,
        // the heap returns the newest node first. So the children are added in reverse order.
        self.nodes[first..].reverse();
        for child in first..self.nodes.len() {
            let priority = match self.nodes[child].operation < self.answered {
                true => (explained + 1, Reverse(used), child),
                false => (explained, Reverse(used + 1), child),
            };
            self.frontier.push(priority);
        }
    }

    /// Returns the operations on the path from the root to `node`, as positions in the history.
    fn order(&self, node: usize) -> Vec<usize> {
        let mut order = Vec::with_capacity(self.nodes[node].depth);
        let mut at = node;
        while self.nodes[at].depth > 0 {
            order.push(self.operations[self.nodes[at].operation]);
            at = self.nodes[at].parent;
        }
        order.reverse();
        order
    }

    /// Describes why a history is not linearizable. `node` is the node that explains the most answers.
    fn contradiction(&mut self, node: usize) -> Contradiction<M::State> {
        self.move_to(node);
        let history = self.history;
        let mut stuck: Vec<usize> =
            self.timeline.candidates().filter(|number| *number < self.answered).collect();
        stuck.sort_by_key(|&number| {
            history[self.operations[number]].returned.as_ref().map(|(returned, _)| *returned)
        });
        let misfits = stuck.iter().filter(|&&number| !self.has_fitted[number]);
        Contradiction {
            prefix: self.order(node),
            state: self.nodes[node].state.clone(),
            misfits: misfits.map(|&number| self.operations[number]).collect(),
            stuck: stuck.iter().map(|&number| self.operations[number]).collect(),
        }
    }
}
