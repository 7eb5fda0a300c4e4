//! Services for tests whose nodes run in the test's own process.

use std::io::{self, Read, Write};
use std::sync::Arc;

use lovebird::{Context, PrimaryBackup, Snapshot, StateMachine};

use crate::gate::Gate;

/// A state machine that adds numbers.
#[derive(Default)]
pub struct Sum(pub u64);

impl StateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, _: ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

/// A list of all applied numbers. The list shows the order of the numbers, and whether a number was applied more than once.
#[derive(Default)]
pub struct List(Vec<u64>);

impl StateMachine for List {
    type Command = u64;
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, _: &Context, number: u64) -> usize {
        self.0.push(number);
        self.0.len()
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, list: Vec<u64>) {
        self.0 = list;
    }
}

/// A call from the library to a [`HookedSum`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceCall {
    Execute(u64),
    Apply(u64),
    Query,
    Snapshot,
    WriteSnapshot,
    Clone,
    Drop,
}

type Hook = Arc<dyn Fn(ServiceCall) + Send + Sync>;

/// A service that adds numbers, in both models. Before each call it runs a hook of the test, which may count, block or panic.
pub struct HookedSum {
    sum: u64,
    hook: Hook,
}

impl HookedSum {
    /// Returns a factory for services that wait at `gate` in this call.
    pub fn blocked_in(blocked: ServiceCall, gate: &Gate) -> impl Fn(u64) -> HookedSum + use<> {
        let gate = gate.clone();
        HookedSum::factory(move |_, call| {
            if call == blocked {
                gate.pass();
            }
        })
    }

    /// Returns a function that creates the service of each node. `hook` gets the node's id and the call.
    pub fn factory(hook: impl Fn(u64, ServiceCall) + Send + Sync + 'static) -> impl Fn(u64) -> HookedSum {
        let hook = Arc::new(hook);
        move |node| {
            let hook = hook.clone();
            HookedSum { sum: 0, hook: Arc::new(move |call| hook(node, call)) }
        }
    }
}

impl StateMachine for HookedSum {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = HookedSnapshot;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        (self.hook)(ServiceCall::Apply(add));
        self.sum += add;
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        (self.hook)(ServiceCall::Query);
        self.sum
    }

    fn snapshot(&self, _version: u32) -> HookedSnapshot {
        (self.hook)(ServiceCall::Snapshot);
        HookedSnapshot { sum: self.sum, hook: self.hook.clone() }
    }

    fn restore(&mut self, _version: u32, snapshot: HookedSnapshot) {
        self.sum = snapshot.sum;
    }
}

impl PrimaryBackup for HookedSum {
    type Request = u64;

    fn execute(&self, _: &Context, add: u64) -> u64 {
        (self.hook)(ServiceCall::Execute(add));
        add
    }
}

impl Clone for HookedSum {
    fn clone(&self) -> Self {
        (self.hook)(ServiceCall::Clone);
        HookedSum { sum: self.sum, hook: self.hook.clone() }
    }
}

impl Drop for HookedSum {
    fn drop(&mut self) {
        (self.hook)(ServiceCall::Drop);
    }
}

/// The snapshot of a [`HookedSum`]: the sum in eight bytes, little-endian.
pub struct HookedSnapshot {
    sum: u64,
    hook: Hook,
}

impl Snapshot for HookedSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        (self.hook)(ServiceCall::WriteSnapshot);
        out.write_all(&self.sum.to_le_bytes())
    }

    fn read(_version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let mut sum = [0; 8];
        input.read_exact(&mut sum)?;
        Ok(HookedSnapshot { sum: u64::from_le_bytes(sum), hook: Arc::new(|_| ()) })
    }
}

/// A service without a state. A command has some padding, and states the length of its reply.
pub struct Sizes;

impl Sizes {
    /// The leader refuses this command, because it needs version 2.
    pub const TOO_NEW: (String, usize) = (String::new(), usize::MAX);

    /// A command of this size with an empty reply.
    pub fn command(bytes: usize) -> (String, usize) {
        ("c".repeat(bytes), 0)
    }
}

impl StateMachine for Sizes {
    type Command = (String, usize);
    type Reply = String;
    type Query = ();
    type Answer = ();
    type Snapshot = ();

    fn version_needed(command: &Self::Command) -> u32 {
        if *command == Sizes::TOO_NEW { 2 } else { 1 }
    }

    fn apply(&mut self, _: &Context, (_, bytes): Self::Command) -> String {
        "r".repeat(bytes)
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, (): ()) {}
}
