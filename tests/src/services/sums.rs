//! Services whose commands are numbers.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use lovebird::{Context, PrimaryBackup, Snapshot, StateMachine};

use crate::gate::Gate;
use crate::in_memory::rest;

/// A state machine that adds numbers.
#[derive(Default)]
pub struct Sum(pub u64);

impl Sum {
    /// A factory for `Cluster`. All tests share its type, whereas each closure compiles the start of a cluster again.
    pub fn for_node(_node: u64) -> Sum {
        Sum::default()
    }

    /// The same for further groups.
    pub fn for_group(_group: &lovebird::shards::Group) -> Sum {
        Sum::default()
    }
}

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
    Restore,
    Clone,
    Drop,
}

type Hook = Arc<dyn Fn(ServiceCall) + Send + Sync>;

/// Creates the [`HookedSum`] of the node with this id.
pub type HookedFactory = Box<dyn Fn(u64) -> HookedSum + Send + Sync>;

/// A service that adds numbers, in both models. Before each call it runs a hook of the test, which may count, block or panic.
pub struct HookedSum {
    sum: u64,
    hook: Hook,
    format: SnapshotFormat,
}

impl HookedSum {
    pub fn new(hook: impl Fn(ServiceCall) + Send + Sync + 'static) -> HookedSum {
        HookedSum { sum: 0, hook: Arc::new(hook), format: SnapshotFormat::Plain }
    }

    #[must_use]
    pub fn with_format(mut self, format: SnapshotFormat) -> HookedSum {
        self.format = format;
        self
    }

    /// Returns a factory for services that wait at `gate` in this call.
    pub fn blocked_in(blocked: ServiceCall, gate: &Gate) -> HookedFactory {
        let gate = gate.clone();
        HookedSum::factory(move |_, call| {
            if call == blocked {
                gate.pass();
            }
        })
    }

    /// Returns a function that creates the service of each node. `hook` gets the node's id and the call.
    pub fn factory(hook: impl Fn(u64, ServiceCall) + Send + Sync + 'static) -> HookedFactory {
        HookedSum::shared_factory(Arc::new(hook))
    }

    fn shared_factory(hook: Arc<dyn Fn(u64, ServiceCall) + Send + Sync>) -> HookedFactory {
        Box::new(move |node| {
            let hook = hook.clone();
            HookedSum::new(move |call| hook(node, call))
        })
    }
}

/// The hook does nothing.
impl Default for HookedSum {
    fn default() -> Self {
        HookedSum::new(|_| {})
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
        self.sum = self.sum.checked_add(add).expect("the sum is too large");
        self.sum
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        (self.hook)(ServiceCall::Query);
        self.sum
    }

    fn snapshot(&self, _version: u32) -> HookedSnapshot {
        (self.hook)(ServiceCall::Snapshot);
        HookedSnapshot { sum: self.sum, hook: self.hook.clone(), format: self.format }
    }

    fn restore(&mut self, _version: u32, snapshot: HookedSnapshot) {
        (self.hook)(ServiceCall::Restore);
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
        HookedSum { sum: self.sum, hook: self.hook.clone(), format: self.format }
    }
}

impl Drop for HookedSum {
    fn drop(&mut self) {
        (self.hook)(ServiceCall::Drop);
    }
}

/// How the snapshots of a [`HookedSum`] behave. [`Snapshot::read`] has no service and so no hook. It finds the format in the first byte.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SnapshotFormat {
    /// The snapshot holds nothing but the sum.
    Plain,
    /// The snapshot begins with 3 MiB of padding. So a part of its file exists when the hook gets [`ServiceCall::WriteSnapshot`].
    Padded,
    /// Each read takes half a second.
    SlowToRead,
    /// Only the node that has written the snapshot can read it, as if each node ran a build with another format.
    Private,
}

thread_local! {
    /// Whether this thread has written a snapshot. A node writes and reads back each snapshot on a new thread.
    static HAS_WRITTEN: Cell<bool> = const { Cell::new(false) };
    /// The number of bytes that the next read on this thread takes, if that is not the whole snapshot.
    static MISREAD_BYTES: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The snapshot of a [`HookedSum`]. It ends with the sum in eight bytes, little-endian.
pub struct HookedSnapshot {
    pub sum: u64,
    hook: Hook,
    format: SnapshotFormat,
}

impl HookedSnapshot {
    /// Lets the next read on this thread take exactly this many bytes, as a build with another format would.
    pub fn misread_next(bytes: usize) {
        MISREAD_BYTES.set(Some(bytes));
    }

    fn of(sum: u64) -> HookedSnapshot {
        HookedSnapshot { sum, hook: Arc::new(|_| ()), format: SnapshotFormat::Plain }
    }
}

impl Snapshot for HookedSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        HAS_WRITTEN.set(true);
        let prefix_bytes = match self.format {
            SnapshotFormat::Plain => 0,
            SnapshotFormat::Padded => 3 << 20,
            SnapshotFormat::SlowToRead | SnapshotFormat::Private => 1,
        };
        out.write_all(&vec![self.format as u8; prefix_bytes])?;
        (self.hook)(ServiceCall::WriteSnapshot);
        out.write_all(&self.sum.to_le_bytes())
    }

    fn read(_version: u32, input: &mut dyn Read) -> io::Result<Self> {
        if let Some(bytes) = MISREAD_BYTES.take() {
            input.read_exact(&mut vec![0; bytes])?;
            return Ok(HookedSnapshot::of(0));
        }
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let (prefix, sum) = bytes.split_last_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
        let has_format = |format: SnapshotFormat| prefix.first() == Some(&(format as u8));
        if has_format(SnapshotFormat::SlowToRead) {
            rest(Duration::from_millis(500));
        }
        if has_format(SnapshotFormat::Private) && !HAS_WRITTEN.get() {
            return Err(io::Error::other("an unknown format"));
        }
        Ok(HookedSnapshot::of(u64::from_le_bytes(*sum)))
    }
}
