//! The commands of a client's session that were sent and have no outcome yet.

use std::collections::VecDeque;

use crate::client::command::Command;

/// A ring of commands, ordered by sequence number. New commands get consecutive numbers, and their outcomes arrive in nearly the same
/// order. If a command gets its outcome before an earlier command, the slot of the finished command becomes a hole.
#[derive(Debug)]
pub(super) struct InFlight {
    /// Sequence number of the first slot. The first slot is never a hole.
    first: u64,
    slots: VecDeque<Option<Command>>,
}

impl InFlight {
    /// Creates an empty ring. The first command will get the sequence number `next`.
    pub(super) fn before(next: u64) -> Self {
        InFlight { first: next, slots: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The lowest sequence number in flight. If nothing is in flight, returns the number that the next command will get.
    pub(super) fn lowest(&self) -> u64 {
        self.first
    }

    /// Adds a command and returns its sequence number.
    pub(super) fn push(&mut self, command: Command) -> u64 {
        self.slots.push_back(Some(command));
        self.next() - 1
    }

    /// The sequence number that the next command will get.
    pub(super) fn next(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    pub(super) fn get_mut(&mut self, sequence: u64) -> Option<&mut Command> {
        let slot = self.slot_of(sequence)?;
        self.slots.get_mut(slot)?.as_mut()
    }

    pub(super) fn remove(&mut self, sequence: u64) -> Option<Command> {
        let slot = self.slot_of(sequence)?;
        let command = self.slots.get_mut(slot)?.take();
        while let Some(None) = self.slots.front() {
            self.slots.pop_front();
            self.first += 1;
        }
        command
    }

    /// Removes the command with the highest sequence number if the function `may` returns `true` for this command. The next command will
    /// then get the same sequence number.
    pub(super) fn pop_last_if(&mut self, may: impl FnOnce(u64, &Command) -> bool) -> Option<Command> {
        let slot = self.slots.iter().rposition(Option::is_some)?;
        self.slots[slot].as_ref().filter(|command| may(self.first + slot as u64, command))?;
        let last = self.slots[slot].take();
        self.slots.truncate(slot);
        last
    }

    /// The commands in the order of their sequence numbers.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &Command)> {
        let numbering = (self.first..).zip(&self.slots);
        numbering.filter_map(|(sequence, slot)| Some((sequence, slot.as_ref()?)))
    }

    /// The commands in the order of their sequence numbers.
    pub(super) fn into_commands(self) -> impl Iterator<Item = Command> {
        self.slots.into_iter().flatten()
    }

    fn slot_of(&self, sequence: u64) -> Option<usize> {
        usize::try_from(sequence.checked_sub(self.first)?).ok()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::client::command::Content;
    use crate::client::command::tests::own;

    fn byte(command: &Command) -> u8 {
        match &command.content {
            Content::One(payload) => payload.as_slice()[0],
            Content::Batch { .. } => panic!("a command of a session is one record"),
        }
    }

    proptest! {
        /// Applies the same operations to the ring and to an ordinary map, and compares the results.
        #[test]
        fn a_ring_behaves_like_a_map(steps in proptest::collection::vec((0_u8..4, 0_u64..12), 0..80)) {
            let mut ring = InFlight::before(5);
            let (mut map, mut next) = (BTreeMap::new(), 5);
            for (step, number) in steps {
                match step {
                    0 | 1 => {
                        prop_assert_eq!(ring.push(own(number as u8)), next);
                        map.insert(next, number as u8);
                        next += 1;
                    }
                    2 => {
                        let sequence = ring.lowest() + number;
                        let removed = ring.remove(sequence).as_ref().map(byte);
                        prop_assert_eq!(removed, map.remove(&sequence));
                    }
                    _ => {
                        let may = |sequence| sequence % 3 > 0;
                        let popped = ring.pop_last_if(|sequence, _| may(sequence)).as_ref().map(byte);
                        let last = map.last_entry().filter(|last| may(*last.key()));
                        let expected = last.map(|last| {
                            next = *last.key();
                            last.remove()
                        });
                        prop_assert_eq!(popped, expected);
                    }
                }
                prop_assert_eq!(ring.next(), next);
                prop_assert_eq!(ring.is_empty(), map.is_empty());
                prop_assert_eq!(ring.lowest(), map.first_key_value().map_or(next, |(first, _)| *first));
                let found: Vec<_> = ring.iter().map(|(sequence, command)| (sequence, byte(command))).collect();
                let expected: Vec<_> = map.iter().map(|(sequence, byte)| (*sequence, *byte)).collect();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
