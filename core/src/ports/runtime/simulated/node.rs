//! Each simulated node has its own clock, which may drift, and its own random numbers.
//!
//! A clock is a linear function of true (virtual) time. [`Clocks::set_drift`] changes the clock's rate only from the current time on. So a
//! clock never goes back or jumps. Each node has its own random generator. If one node draws more random numbers, this changes neither the
//! numbers of the other nodes nor the order of tasks. Clock and generator survive when the node is killed: a restarted node must not draw
//! the same numbers again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use madsim::plugin::{self, Simulator};
use madsim::rand::{GlobalRng, RngCore};
use madsim::task::NodeId;
use madsim::time::TimeHandle;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::instant::{Instant, nanos_of};
use crate::ports::runtime::lock;

const MILLION: i64 = 1_000_000;

thread_local! {
    /// Cache of the nodes of this thread's run. Every operation looks up its node, and the lookup in madsim's registry is slow.
    static CACHE: RefCell<BTreeMap<NodeId, Arc<Node>>> = const { RefCell::new(BTreeMap::new()) };
}

/// The node whose task runs now.
///
/// # Panics
/// Outside [`Simulation::block_on`](super::Simulation::block_on).
pub(super) fn current() -> Arc<Node> {
    let id = plugin::node();
    let cached = CACHE.with_borrow(|cached| cached.get(&id).cloned());
    cached.unwrap_or_else(|| {
        let node = plugin::simulator::<Nodes>().get(id);
        CACHE.with_borrow_mut(|cached| cached.insert(id, node.clone()));
        node
    })
}

/// Clears the cache. The nodes of every run have the same ids. So the cache must be cleared when another run begins on this thread.
pub(super) fn clear_cache() {
    CACHE.with_borrow_mut(BTreeMap::clear);
}

/// All nodes of a run. madsim calls `create_node` for each new node.
pub(super) struct Nodes {
    time: TimeHandle,
    /// The seed of the run. Each node's generator gets a seed of its own, computed from this seed and from the number of nodes that were
    /// created earlier.
    seed: u64,
    nodes: Mutex<BTreeMap<NodeId, Arc<Node>>>,
}

impl Nodes {
    fn get(&self, id: NodeId) -> Arc<Node> {
        let node = lock(&self.nodes).get(&id).cloned();
        node.unwrap_or_else(|| panic!("node {id} does not belong to this simulation"))
    }
}

impl Simulator for Nodes {
    fn new(rand: &GlobalRng, time: &TimeHandle, _config: &madsim::Config) -> Self {
        Nodes { time: time.clone(), seed: rand.clone().next_u64(), nodes: Mutex::default() }
    }

    fn create_node(&self, id: NodeId) {
        let mut nodes = lock(&self.nodes);
        let position = nodes.len() as u64;
        let seed = self.seed ^ position.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        nodes.insert(id, Arc::new(Node::new(self.time.clone(), seed)));
    }
}

/// One node.
pub(super) struct Node {
    time: TimeHandle,
    clock: Mutex<Clock>,
    generator: Mutex<Xoshiro256PlusPlus>,
    /// The true time until which the node's workers are busy.
    busy_until: Mutex<Duration>,
}

/// A clock's time as a linear function of true time, both in nanoseconds.
#[derive(Clone, Copy)]
struct Clock {
    true_nanos: u64,
    local_nanos: u64,
    /// Parts per million by which the clock runs fast.
    drift_ppm: i64,
    /// Nanoseconds by which the wall clock is ahead of the true time. The drift is not included.
    wall_error_nanos: i64,
}

impl Clock {
    fn local_time(&self, true_nanos: u64) -> u64 {
        let elapsed = i128::from(true_nanos - self.true_nanos) * i128::from(MILLION + self.drift_ppm);
        self.local_nanos.saturating_add((elapsed / i128::from(MILLION)) as u64)
    }

    /// The first true time at which the clock shows `local_nanos` or more.
    fn true_time(&self, local_nanos: u64) -> u64 {
        let missing = i128::from(local_nanos.saturating_sub(self.local_nanos)) * i128::from(MILLION);
        let slope = i128::from(MILLION + self.drift_ppm);
        let remaining = u64::try_from((missing + slope - 1) / slope).unwrap_or(u64::MAX);
        self.true_nanos.saturating_add(remaining)
    }
}

impl Node {
    fn new(time: TimeHandle, seed: u64) -> Self {
        let true_nanos = nanos_of(time.elapsed());
        let clock = Clock {
            true_nanos,
            local_nanos: Instant::START.nanos() + true_nanos,
            drift_ppm: 0,
            wall_error_nanos: 0,
        };
        let generator = Mutex::new(Xoshiro256PlusPlus::seed_from_u64(seed));
        Node { time, clock: Mutex::new(clock), generator, busy_until: Mutex::default() }
    }

    pub(super) fn now(&self) -> Instant {
        Instant::from_nanos(lock(&self.clock).local_time(nanos_of(self.time.elapsed())))
    }

    /// The true time until this clock shows `deadline`, if its rate does not change.
    pub(super) fn true_time_until(&self, deadline: Instant) -> Duration {
        let then = lock(&self.clock).true_time(deadline.nanos());
        Duration::from_nanos(then.saturating_sub(nanos_of(self.time.elapsed())))
    }

    /// Remaining true time during which the node's workers are busy.
    pub(super) fn busy_for(&self) -> Duration {
        lock(&self.busy_until).saturating_sub(self.time.elapsed())
    }

    pub(super) fn time(&self) -> &TimeHandle {
        &self.time
    }

    pub(super) fn unix_time(&self) -> u64 {
        let elapsed = self.time.elapsed();
        let start = self.time.now_time() - elapsed;
        let start = nanos_of(start.duration_since(UNIX_EPOCH).unwrap_or_default());
        let clock = lock(&self.clock);
        (start + clock.local_time(nanos_of(elapsed)) - Instant::START.nanos())
            .saturating_add_signed(clock.wall_error_nanos)
    }

    pub(super) fn random_u64(&self) -> u64 {
        lock(&self.generator).next_u64()
    }

    pub(super) fn fill(&self, bytes: &mut [u8]) {
        lock(&self.generator).fill_bytes(bytes);
    }
}

/// Controls the nodes' clocks, and the speed of their workers. Cheap to clone. Works inside and outside the run.
#[derive(Clone)]
pub struct Clocks(Arc<Nodes>);

impl Clocks {
    /// The clocks of the run that this task belongs to.
    ///
    /// # Panics
    /// Outside [`Simulation::block_on`](super::Simulation::block_on).
    pub fn current() -> Self {
        Clocks(plugin::simulator::<Nodes>())
    }

    /// Makes the clock of `node` run fast by `ppm` parts per million from now on. If `ppm` is negative, the clock runs slow. A poor quartz
    /// clock is off by 100 parts per million. With a value of 100,000, tests find code that relies on exact clocks.
    ///
    /// If the clock slows down during a sleep, the sleep lasts until the clock shows its deadline. If the clock speeds up during a sleep,
    /// the sleep does not become shorter: its timer is already set.
    ///
    /// # Panics
    /// Panics if `ppm` is above 500,000 or below -500,000.
    pub fn set_drift(&self, node: NodeId, ppm: i32) {
        assert!(ppm.abs() <= 500_000, "a clock cannot be off by {ppm} ppm; at most 500000 are simulated");
        let node = self.0.get(node);
        let now = nanos_of(node.time.elapsed());
        let mut clock = lock(&node.clock);
        clock.local_nanos = clock.local_time(now);
        clock.true_nanos = now;
        clock.drift_ppm = i64::from(ppm);
    }

    /// For `duration`, the workers of `node` begin no new job, as if the user's code were slow. Everything else on the node continues.
    pub fn keep_busy(&self, node: NodeId, duration: Duration) {
        let node = self.0.get(node);
        *lock(&node.busy_until) = node.time.elapsed() + duration;
    }

    /// Sets the wall clock of `node` ahead of the true time by `nanos`. If `nanos` is negative, the wall clock is behind. The wall clock
    /// jumps at once. This changes only the result of [`unix_time`](crate::ports::runtime::unix_time).
    pub fn set_wall_error(&self, node: NodeId, nanos: i64) {
        lock(&self.0.get(node).clock).wall_error_nanos = nanos;
    }
}

impl fmt::Debug for Clocks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(lock(&self.0.nodes).iter().map(|(id, node)| (id, lock(&node.clock).drift_ppm)))
            .finish()
    }
}
