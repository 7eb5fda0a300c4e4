//! Several builds of a service that adds numbers. Their constants and their commands differ, so each build is a type of its own.

use std::time::SystemTime;

use lovebird::services::Model;
use lovebird::{Context, Service, StateMachine};
use lovebird_core::service::Erased;
use serde::{Deserialize, Serialize};

/// The build that a node runs. One cluster can hold all of them, and its clients know all commands.
#[derive(Clone, Copy)]
pub enum Build {
    Older,
    /// This build has one command more than `Older`. From version 2 on, `Add` adds its number twice.
    Newer,
    /// This build has one command more than `Older`, but the author of the build forgot to raise the version.
    SameVersion,
    /// This build has a timer from version 2 on.
    Timed,
    /// This build has the same timer, but the author of the build forgot to set `TIMERS_SINCE`.
    TimedTooEarly,
}

impl Service for Build {
    type Proposal = Command;
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    const MODEL: Model = Model::StateMachine;

    fn erase(self) -> Erased {
        match self {
            Build::Older => OnlyAdd::<1, NEVER>(0).erase(),
            Build::Newer => AddAndSet::<2>(0).erase(),
            Build::SameVersion => AddAndSet::<1>(0).erase(),
            Build::Timed => OnlyAdd::<2, 2>(0).erase(),
            Build::TimedTooEarly => OnlyAdd::<2, 1>(0).erase(),
        }
    }
}

#[derive(Serialize, Deserialize)]
enum OlderCommand {
    Add(u64),
}

#[derive(Serialize, Deserialize)]
pub enum Command {
    Add(u64),
    Set(u64),
}

/// The `TIMERS_SINCE` of a build without a timer.
const NEVER: u32 = 0;

/// Unless `TIMERS_SINCE` is [`NEVER`], a timer is due at once after the first addition. Its wake sets the number to 100.
struct OnlyAdd<const VERSION: u32, const TIMERS_SINCE: u32>(u64);

impl<const VERSION: u32, const TIMERS_SINCE: u32> StateMachine for OnlyAdd<VERSION, TIMERS_SINCE> {
    type Command = OlderCommand;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    const VERSION: u32 = VERSION;
    // A build without a timer keeps the default.
    const TIMERS_SINCE: u32 = if TIMERS_SINCE == NEVER { 1 } else { TIMERS_SINCE };

    fn apply(&mut self, _: &Context, OlderCommand::Add(number): OlderCommand) -> u64 {
        self.0 += number;
        self.0
    }

    fn next_wake(&self) -> Option<SystemTime> {
        (TIMERS_SINCE != NEVER && (1..100).contains(&self.0)).then_some(SystemTime::UNIX_EPOCH)
    }

    fn wake(&mut self, _: &Context) {
        self.0 = 100;
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}

/// The command `Set` needs the newest version of the build.
pub struct AddAndSet<const VERSION: u32>(u64);

impl<const VERSION: u32> StateMachine for AddAndSet<VERSION> {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    const VERSION: u32 = VERSION;

    fn version_needed(command: &Command) -> u32 {
        match command {
            Command::Add(_) => 1,
            Command::Set(_) => VERSION,
        }
    }

    fn apply(&mut self, context: &Context, command: Command) -> u64 {
        self.0 = match command {
            Command::Add(number) => self.0 + number * u64::from(context.version()),
            Command::Set(number) => number,
        };
        self.0
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: u64) {
        self.0 = snapshot;
    }
}
