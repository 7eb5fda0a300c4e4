//! The snapshots of the simulated service. They wrap the user's own snapshots.

use std::io::{self, Read, Write};

use bytes::Bytes;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};

use super::{faults, panic_silently};
use crate::workload::Workload;

/// A snapshot of the user's state machine `M`, with its log index, digest and version.
pub struct IndexedSnapshot<M: StateMachine> {
    /// The log index.
    pub index: u64,
    /// The digest of the state.
    pub digest: u64,
    /// The version that was in force when the state was captured.
    pub version: u32,
    /// The user's snapshot.
    pub inner: M::Snapshot,
}

impl<M: StateMachine> IndexedSnapshot<M> {
    /// The version and the bytes of the user's snapshot within an encoded one.
    pub(crate) fn user_part(version: u32, bytes: &Bytes) -> (u32, Bytes) {
        (version.min(M::VERSION), bytes.slice(2 * size_of::<u64>() + size_of::<u32>()..))
    }

    fn write_header(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.index.to_le_bytes())?;
        if faults::snapshot_panics() {
            panic_silently("injected panic in a snapshot");
        }
        out.write_all(&self.digest.to_le_bytes())?;
        out.write_all(&self.version.to_le_bytes())
    }

    fn read_with(
        version: u32,
        input: &mut dyn Read,
        read: fn(u32, &mut dyn Read) -> io::Result<M::Snapshot>,
    ) -> io::Result<Self> {
        Ok(IndexedSnapshot {
            index: u64::from_le_bytes(read_array(input)?),
            digest: u64::from_le_bytes(read_array(input)?),
            version: u32::from_le_bytes(read_array(input)?),
            inner: read(version.min(M::VERSION), input)?,
        })
    }
}

impl<M: StateMachine> Snapshot for IndexedSnapshot<M> {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_header(out)?;
        self.inner.write(out)
    }

    fn write_described(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_header(out)?;
        self.inner.write_described(out)
    }

    fn read(version: u32, input: &mut dyn Read) -> io::Result<Self> {
        Self::read_with(version, input, M::Snapshot::read)
    }

    fn read_described(version: u32, input: &mut dyn Read) -> io::Result<Self> {
        Self::read_with(version, input, M::Snapshot::read_described)
    }
}

fn read_array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Checks that the build of the user's `version` can read a snapshot of this version. A node that cannot read its own snapshot only logs an
/// error and keeps its log. So without this check, such a mistake would break no invariant.
pub(super) fn check_readable<W: Workload>(machine: &W::Machine, version: u32) -> io::Result<()> {
    let mut bytes = Vec::new();
    Values::<W::Machine>::write_state(version, &machine.snapshot(version), &mut bytes)?;
    let mut rest = &bytes[..];
    W::read_snapshot(version, &mut rest)?;
    match rest.len() {
        0 => Ok(()),
        left => Err(io::Error::other(format!("{left} bytes are left over"))),
    }
}

/// Writes a snapshot of `machine`, and restores a new state machine from these bytes.
pub(crate) fn restored_copy<W: Workload>(machine: &W::Machine, version: u32) -> io::Result<W::Machine> {
    let (mut bytes, mut copy) = (Vec::new(), W::machine());
    Values::<W::Machine>::write_state(version, &machine.snapshot(version), &mut bytes)?;
    copy.restore(version, Values::<W::Machine>::read_state(version, &mut &bytes[..])?);
    Ok(copy)
}
