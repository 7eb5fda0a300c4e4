//! The interface for users: a state machine under test, and the commands and queries of its clients.
//!
//! This folder also has the simulator's own workloads. Each is small, and tests a different kind of service.

mod record;
mod arithmetic;
mod bank;
mod leases;
mod register;

use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::io::{self, Read};
use std::time::Duration;

use fnv::FnvHasher;
use lovebird_core::format::codec::Data;
use lovebird_core::service::context::Context;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::outline::recording_parts;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};

use crate::feeds::Feeds;
use crate::run::Scenario;

pub use crate::plan::Rng;
pub use arithmetic::Arithmetic;
pub use bank::Bank;
pub use leases::Leases;
pub use record::RecordInput;
pub use register::{Access, Register};

/// The command of a workload's state machine.
pub type CommandOf<W> = <<W as Workload>::Machine as StateMachine>::Command;
/// The reply of a workload's state machine.
pub type ReplyOf<W> = <<W as Workload>::Machine as StateMachine>::Reply;
/// The query of a workload's state machine.
pub type QueryOf<W> = <<W as Workload>::Machine as StateMachine>::Query;
/// The answer of a workload's state machine.
pub type AnswerOf<W> = <<W as Workload>::Machine as StateMachine>::Answer;
/// The snapshot of a workload's state machine.
pub type SnapshotOf<W> = <<W as Workload>::Machine as StateMachine>::Snapshot;

/// A state machine under test, and the commands and queries of its clients.
///
/// The simulator automatically checks all promises of the library. All replicas have the same state. Acknowledged commands are never lost.
/// Each command takes effect once. All replies and answers match the order of the commands in the log. In [`Workload::check`], you can also
/// check your own invariants.
///
/// The functions of this trait have no `self`, and take all random choices from their [`Rng`]. So the seed alone decides the clients'
/// operations.
pub trait Workload: Send + Sync + 'static {
    /// The state machine under test. Reports print its commands, replies, queries and answers, so these need `Debug`.
    ///
    /// Its state must be in memory, because the checks copy it and replay its past. `OnDisk` is no [`StateMachine`], so it does not
    /// compile here. Test a service on disk with a [`lovebird::check::Workload`].
    type Machine: StateMachine<Command: Debug, Reply: Debug, Query: Debug, Answer: Debug>;

    /// The type of the clients' proposals. In the state machine model, this is the machine's command. In the primary-backup model, this is
    /// the machine's request.
    type Proposal: Data + Clone + Debug;

    /// Data that [`Workload::check`] and [`Workload::check_wake`] keep from one record to the next. If they need no data, use `()`.
    type Notes: Default + Send + 'static;

    /// Whether equal states have equal snapshots, byte for byte. If so, the simulated nodes also audit their whole states.
    const HAS_EQUAL_SNAPSHOTS: bool = false;

    /// Creates a new state machine.
    fn machine() -> Self::Machine;

    /// Creates the next proposal of a client. It may need any version of the service. If this version is not in force yet, the leader
    /// refuses the proposal, which is no violation.
    fn next(client: u64, rng: &mut Rng) -> Self::Proposal;

    /// Creates the next query of a client.
    fn query(client: u64, rng: &mut Rng) -> QueryOf<Self>;

    /// Creates the next proposal of a client from its earlier replies, for example to confirm the reservation that a hold has returned. By
    /// default, it calls [`Workload::next`].
    ///
    /// `earlier` has each acknowledged proposal of this client once, with its reply. The newest is last. A client uses only one group, so
    /// with `--groups`, all replies are from the group that gets the new proposal.
    fn next_after(client: u64, earlier: &[(Self::Proposal, ReplyOf<Self>)], rng: &mut Rng) -> Self::Proposal {
        let _ = earlier;
        Self::next(client, rng)
    }

    /// Like [`Workload::next_after`], for a query. By default, it calls [`Workload::query`].
    fn query_after(client: u64, earlier: &[(Self::Proposal, ReplyOf<Self>)], rng: &mut Rng) -> QueryOf<Self> {
        let _ = earlier;
        Self::query(client, rng)
    }

    /// Returns the state as indented text, with one value on each line. Reports use it to name the fields in which two states differ. It
    /// never decides whether they differ, so it may show caches and hash tables.
    ///
    /// The default shows the snapshot. Return `format!("{machine:#?}")`, and reports also name a field that the snapshot lacks.
    fn describe(machine: &Self::Machine) -> String {
        let mut text = Vec::new();
        match machine.snapshot(Self::Machine::VERSION).describe(&mut text) {
            Ok(()) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) => format!("(cannot be shown: {error})"),
        }
    }

    /// Returns a digest of the state. Equal states must have equal digests. The simulator compares the digests of all replicas after every
    /// command. So it finds the first command after which two replicas differ.
    ///
    /// By default, the digest is a hash of the snapshot, in which the order of maps and hash sets does not count. If
    /// `snapshot` copies a hash table into a list, sort that list. If snapshots are large, store a digest in the
    /// state and return it here.
    fn digest(machine: &Self::Machine) -> u64 {
        let mut hash = HashWriter::default();
        let version = Self::Machine::VERSION;
        let snapshot = machine.snapshot(version);
        let (written, parts) =
            recording_parts(|| Values::<Self::Machine>::write_state(version, &snapshot, &mut hash));
        parts.hash(&mut hash.0);
        match written {
            Ok(()) => hash.0.finish(),
            Err(error) => panic!("a snapshot could not be written to memory: {error}"),
        }
    }

    /// Checks your own invariants. This function is called once for each command, in the order of the log. Each call comes as soon as the
    /// first replica has applied the command.
    ///
    /// # Errors
    /// A sentence that says which invariant does not hold.
    fn check(input: &CheckInput<'_, Self>, notes: &mut Self::Notes) -> Result<(), String> {
        let _ = (input, notes);
        Ok(())
    }

    /// Checks your own invariants after a wake ([`StateMachine::wake`]). This function is called once for each wake, in the same way as
    /// [`Workload::check`], and with the same notes.
    ///
    /// # Errors
    /// A sentence that says which invariant does not hold.
    fn check_wake(input: &WakeInput<'_, Self>, notes: &mut Self::Notes) -> Result<(), String> {
        let _ = (input, notes);
        Ok(())
    }

    /// Checks your own invariants with the command and the events of a record. This function is called after each
    /// [`Workload::check`] and [`Workload::check_wake`], with the same notes.
    ///
    /// # Errors
    /// A sentence that says which invariant does not hold.
    fn check_record(input: &RecordInput<'_, Self>, notes: &mut Self::Notes) -> Result<(), String> {
        let _ = (input, notes);
        Ok(())
    }

    /// Declares your feeds, and checks of their destinations. This function is called once in each run with `--feeds`, so create the
    /// sinks here. If it adds no feed, the simulator runs its own.
    fn feeds(feeds: &mut Feeds<Self::Machine>) {
        let _ = feeds;
    }

    /// Reads a snapshot of `version` as the build of that version did. The simulator calls this function for each snapshot. It reports an
    /// error, and also bytes that are left over.
    ///
    /// The simulator has only your newest code, so the default uses your present [`Snapshot::read`], or
    /// [`Snapshot::read_described`] for a self-describing version. For older versions, read a copy of the old type here. Then the simulator
    /// finds snapshots that would stop a node after a rollback.
    ///
    /// # Errors
    /// The reason why that build cannot read the snapshot.
    fn read_snapshot(version: u32, input: &mut dyn Read) -> io::Result<()> {
        Values::<Self::Machine>::read_state(version, input).map(drop)
    }
}

/// An applied wake, as [`Workload::check_wake`] gets it.
pub struct WakeInput<'a, W: Workload + ?Sized> {
    /// The state after the wake.
    pub machine: &'a W::Machine,
    /// The wake's context, with its log index and log time.
    pub context: &'a Context,
    /// The true time now, since the start of the run.
    pub now: Duration,
}

/// An applied command, as [`Workload::check`] gets it.
pub struct CheckInput<'a, W: Workload + ?Sized> {
    /// The state after the command.
    pub machine: &'a W::Machine,
    /// The command's context, with its log index and log time.
    pub context: &'a Context,
    /// The reply.
    pub reply: &'a ReplyOf<W>,
    /// The true time when the client sent the command, since the start of the run. The clocks of nodes may show another time.
    pub sent: Duration,
    /// The true time now.
    pub now: Duration,
}

/// Hashes written bytes. The result depends only on the bytes, not on how the bytes are split into writes.
#[derive(Default)]
struct HashWriter(FnvHasher);

impl io::Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adds `part` to a digest. If the parts are different or have another order, the result is almost always different. Mixes the bits in the
/// same way as SplitMix64 (variant 13 of Stafford's MurmurHash3 finisher).
pub fn mix(digest: u64, part: u64) -> u64 {
    let mixed = (digest.rotate_left(23) ^ part).wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// The simulator's own workloads, in each model that they support.
// Each scenario has its own compiled clients. Only a program that calls an inline function compiles it.
#[inline]
pub fn all() -> Vec<Scenario> {
    vec![
        Scenario::replicated::<Arithmetic>("arithmetic"),
        Scenario::primary_backup::<Arithmetic>("arithmetic-primary"),
        Scenario::replicated::<Bank>("bank"),
        Scenario::replicated::<Register>("register"),
        Scenario::replicated::<Leases>("leases"),
        Scenario::primary_backup::<Leases>("leases-primary"),
        Scenario::primary_backup::<Bank>("bank-primary"),
    ]
}
