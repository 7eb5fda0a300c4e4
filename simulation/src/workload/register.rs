//! Registers with read, write, and compare-and-set. In the literature on linearizability, registers are the main example.

use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::plan::Rng;
use crate::workload::Workload;

/// Number of registers.
const REGISTERS: u64 = 3;

/// Number of values. There are only a few values, so that comparisons often succeed.
const VALUES: u64 = 5;

/// Clients read registers, write to them, and change them by compare-and-set.
#[derive(Clone, Copy, Debug)]
pub struct Register;

/// An operation on a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// Sets a register to a value. The fields are the register and the value.
    Write(u64, u64),
    /// Sets a register to a new value, if it has the expected value. The fields are the register, the expected value and the new value.
    CompareAndSet(u64, u64, u64),
    /// Reads the register, as a command.
    Read(u64),
}

/// The registers.
#[derive(Clone, Debug)]
pub struct Registers([u64; REGISTERS as usize]);

impl StateMachine for Registers {
    type Command = Access;
    /// The register's value before the command.
    type Reply = u64;
    type Query = u64;
    type Answer = u64;
    type Snapshot = [u64; REGISTERS as usize];

    fn apply(&mut self, _context: &Context, access: Access) -> u64 {
        let (Access::Write(register, _) | Access::CompareAndSet(register, ..) | Access::Read(register)) =
            access;
        let held = &mut self.0[register as usize];
        match access {
            Access::Write(_, value) => std::mem::replace(held, value),
            Access::CompareAndSet(_, expected, value) if *held == expected => std::mem::replace(held, value),
            Access::CompareAndSet(..) | Access::Read(_) => *held,
        }
    }

    fn query(&self, _: &Context, register: u64) -> u64 {
        self.0[register as usize]
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0
    }

    fn restore(&mut self, _version: u32, snapshot: Self::Snapshot) {
        self.0 = snapshot;
    }
}

impl Workload for Register {
    type Machine = Registers;
    type Proposal = Access;
    type Notes = ();

    fn machine() -> Registers {
        Registers([0; REGISTERS as usize])
    }

    fn next(_client: u64, rng: &mut Rng) -> Access {
        let register = rng.below(REGISTERS);
        match rng.below(3) {
            0 => Access::Write(register, rng.below(VALUES)),
            1 => Access::CompareAndSet(register, rng.below(VALUES), rng.below(VALUES)),
            _ => Access::Read(register),
        }
    }

    fn query(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(REGISTERS)
    }
}
