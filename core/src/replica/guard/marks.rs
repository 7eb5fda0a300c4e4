//! Progress marks: a replica's evidence that no earlier run has shown the effect of a record.
//!
//! A replica writes its mark before anybody can see new records. The write is not synced, so it outlasts the process
//! but not the machine. The marks therefore count only if both of these hold:
//!
//! - The directory's previous run has written them. An older build, or a run with other settings, does not.
//! - The machine has not restarted since, and the volume was not mounted again. Or that run has synced them at its end.
//!
//! The file consists of slots. Each has one byte of length, and a sealed value. The first slot holds the [`Header`].

use std::io;
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::collections::SmallMap;
use crate::format::codec::Data;
use crate::format::identity::GroupId;
use crate::format::skip::{seal, unseal};
use crate::ports::runtime::lock;
use crate::ports::skip_files::{MarkFile, SkipFiles};

const SLOT_BYTES: usize = 64;

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Header {
    boot_id: Option<u64>,
    /// The token of the writing run, and that of the run before it. A crash may keep the new token from the metadata.
    runs: [u64; 2],
    is_closed: bool,
}

/// The mark of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) incarnation: u64,
    /// The replica may have shown its state up to this log index.
    pub(super) passed: u64,
    /// A run without marks may have applied the entries up to this raft index. `None` if no such bound is known yet.
    pub(super) unmarked_until: Option<u64>,
    /// The log index of a record that the replica has begun and never finished, and how often.
    pub(super) attempts: (u64, u8),
}

/// The marks of all replicas of a node.
pub(super) struct Marks {
    file: Box<dyn MarkFile>,
    header: Header,
    /// The slot of each group, and the mark in it.
    slots: Mutex<SmallMap<GroupId, (usize, Mark)>>,
}

impl Marks {
    /// Opens the marks before the run with the token `run` is noted in the metadata.
    pub(super) fn open(files: &dyn SkipFiles, previous_run: Option<u64>, run: u64) -> io::Result<Marks> {
        let (file, content) = files.open_marks()?;
        let boot_id = files.boot_id();
        let mut stored = content.chunks(SLOT_BYTES);
        let trusted = stored.next().and_then(read_slot::<Header>).filter(|old| {
            let is_complete = old.is_closed || (boot_id.is_some() && old.boot_id == boot_id);
            is_complete && previous_run.is_some_and(|previous| old.runs.contains(&previous))
        });
        let marks: Option<Vec<(GroupId, Mark)>> =
            trusted.and_then(|_| stored.take_while(|slot| slot[0] > 0).map(read_slot).collect());
        // Whatever is not trusted now must not look like a mark to a later run.
        let trusted_bytes = marks.as_ref().map_or(0, |marks| (marks.len() + 1) * SLOT_BYTES);
        file.write_at(trusted_bytes as u64, &vec![0; content.len().saturating_sub(trusted_bytes)])?;

        let mut slots = SmallMap::new();
        for (number, (group, mut mark)) in (1..).zip(marks.unwrap_or_default()) {
            // An operator who restarts a node in good order wants it to try again.
            if trusted.is_some_and(|old| old.is_closed) {
                mark.attempts = Default::default();
            }
            slots.insert(group, (number, mark));
        }
        let header = Header { boot_id, runs: [previous_run.unwrap_or(run), run], is_closed: false };
        let marks = Marks { file, header, slots: Mutex::new(slots) };
        marks.write_slot(0, &header)?;
        marks.file.sync()?;
        Ok(marks)
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Mark> {
        lock(&self.slots).get(&group).map(|(_, mark)| *mark)
    }

    pub(super) fn set(&self, group: GroupId, mark: Mark) -> io::Result<()> {
        // The lock also covers the write, so that the slots in use never have a gap.
        let mut slots = lock(&self.slots);
        let number = slots.get(&group).map_or(slots.len() + 1, |(number, _)| *number);
        self.write_slot(number, &(group, mark))?;
        slots.insert(group, (number, mark));
        Ok(())
    }

    /// Lets the marks outlast a restart of the machine.
    pub(super) fn close(self) -> io::Result<()> {
        self.file.sync()?;
        self.write_slot(0, &Header { is_closed: true, ..self.header })?;
        self.file.sync()
    }

    fn write_slot(&self, number: usize, value: &impl Data) -> io::Result<()> {
        let sealed = seal(value);
        let mut slot = [0; SLOT_BYTES];
        slot[0] = sealed.len() as u8;
        slot[1..=sealed.len()].copy_from_slice(&sealed);
        self.file.write_at((number * SLOT_BYTES) as u64, &slot)
    }
}

fn read_slot<T: Data>(slot: &[u8]) -> Option<T> {
    let (length, rest) = slot.split_first()?;
    unseal(rest.get(..usize::from(*length))?).ok()
}
