//! The callers that wait for the outcomes of commands. They share one slab, so a command needs no allocation and no lock of its own.
//!
//! The queue of commands keeps the slab under its lock. A slot has two owners: the caller's ticket and the command. The slot is reused when
//! both have released it.
//!
//! No method here wakes or drops a waker. Dropping a waker may drop a task with a ticket, and that ticket would need the lock again.

use std::task::Waker;

use smallvec::SmallVec;

use crate::ports::transport::{Outcome, Refusal};

/// Maximum length of a reply that a slot stores inline, with the reply's header.
pub(super) const SHORT_REPLY_BYTES_MAX: usize = 32;

/// The outcome of a command, as its caller gets it.
#[derive(Debug)]
pub(super) enum Delivery {
    /// The log index and the short reply of a committed command. A copy is cheaper than a counted reference to the message.
    Short(u64, SmallVec<u8, SHORT_REPLY_BYTES_MAX>),
    /// The outcome is unknown for this reason, and neither waiting nor a retry can change that.
    UnknownForGood(Refusal),
    /// Any other outcome.
    Outcome(Outcome),
}

/// The position of a caller's slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallerId(usize);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The command is in the queue.
    Waiting,
    /// The command may enter the log.
    Sent,
    /// The caller gave up while the command was in the queue. The command is never sent.
    Abandoned,
}

#[derive(Debug)]
struct Slot {
    stage: Stage,
    has_ticket: bool,
    has_command: bool,
    /// Whether the command has failed because the nodes deny access.
    is_denied: bool,
    /// The outcome, until the caller takes it.
    delivery: Option<Delivery>,
    waker: Option<Waker>,
}

/// The slab; see the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Callers {
    slots: Vec<Slot>,
    free: Vec<CallerId>,
}

impl Callers {
    /// Adds the caller of a new queued command.
    pub(super) fn add(&mut self, waker: Option<Waker>) -> CallerId {
        let slot = Slot {
            stage: Stage::Waiting,
            has_ticket: true,
            has_command: true,
            is_denied: false,
            delivery: None,
            waker,
        };
        if let Some(id) = self.free.pop() {
            self.slots[id.0] = slot;
            return id;
        }
        self.slots.push(slot);
        CallerId(self.slots.len() - 1)
    }

    /// Takes the outcome if it has arrived. This releases the ticket's share of the slot.
    pub(super) fn take_delivery(&mut self, id: CallerId) -> Option<Delivery> {
        let slot = &mut self.slots[id.0];
        let delivery = slot.delivery.take()?;
        slot.has_ticket = false;
        self.free_if_unused(id);
        Some(delivery)
    }

    /// Replaces the caller's waker, and returns the old one.
    #[must_use]
    pub(super) fn replace_waker(&mut self, id: CallerId, waker: Option<Waker>) -> Option<Waker> {
        std::mem::replace(&mut self.slots[id.0].waker, waker)
    }

    /// Called when the caller gives up. Returns `true` if the command was still in the queue. In this case, the command is never committed.
    pub(super) fn abandon(&mut self, id: CallerId) -> bool {
        self.step(id, Stage::Waiting, Stage::Abandoned)
    }

    /// Called when the caller drops its ticket. The command continues. Returns the caller's waker.
    #[must_use]
    pub(super) fn release_ticket(&mut self, id: CallerId) -> Option<Waker> {
        let slot = &mut self.slots[id.0];
        (slot.has_ticket, slot.delivery) = (false, None);
        let waker = slot.waker.take();
        self.free_if_unused(id);
        waker
    }

    /// Called before [`Callers::finish`] if the nodes deny access.
    pub(super) fn deny(&mut self, id: CallerId) {
        self.slots[id.0].is_denied = true;
    }

    pub(super) fn is_denied(&self, id: CallerId) -> bool {
        self.slots[id.0].is_denied
    }

    /// The number of commands that have no outcome yet, or whose callers have not taken it.
    pub(super) fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Whether the caller still holds its ticket.
    pub(super) fn has_ticket(&self, id: CallerId) -> bool {
        self.slots[id.0].has_ticket
    }

    /// Called before the command is sent. Returns `false` if the caller has given up. In this case, the command must not be sent.
    pub(super) fn begin_sending(&mut self, id: CallerId) -> bool {
        self.step(id, Stage::Waiting, Stage::Sent)
    }

    /// Called when a sent command returns to the queue, because it certainly did not enter the log.
    pub(super) fn wait_again(&mut self, id: CallerId) {
        self.step(id, Stage::Sent, Stage::Waiting);
    }

    /// Stores the outcome, and releases the command's share of the slot. Returns the caller's waker.
    #[must_use]
    pub(super) fn finish(&mut self, id: CallerId, delivery: Delivery) -> Option<Waker> {
        let slot = &mut self.slots[id.0];
        assert!(slot.has_command, "the command of {id:?} has got a second outcome");
        slot.has_command = false;
        if slot.has_ticket {
            slot.delivery.get_or_insert(delivery);
        }
        let waker = slot.waker.take();
        self.free_if_unused(id);
        waker
    }

    /// Gives `outcome` to the callers of all sent commands that have no outcome yet. Returns their wakers. The commands keep their slots,
    /// because another thread may be about to finish some of them.
    #[must_use]
    pub(super) fn end_sent(&mut self, outcome: &Outcome) -> Vec<Waker> {
        let is_open = |slot: &&mut Slot| slot.stage == Stage::Sent && slot.has_ticket && slot.has_command;
        let end = |slot: &mut Slot| {
            slot.delivery = Some(Delivery::Outcome(outcome.clone()));
            slot.waker.take()
        };
        self.slots.iter_mut().filter(is_open).filter_map(end).collect()
    }

    /// Changes the stage if it is `from`. Returns whether the stage is `to` now.
    fn step(&mut self, id: CallerId, from: Stage, to: Stage) -> bool {
        let stage = &mut self.slots[id.0].stage;
        if *stage == from {
            *stage = to;
        }
        *stage == to
    }

    fn free_if_unused(&mut self, id: CallerId) {
        let slot = &self.slots[id.0];
        if !slot.has_ticket && !slot.has_command {
            self.free.push(id);
        }
    }

    /// Number of slots, and number of slots in use.
    #[cfg(all(test, not(madsim)))]
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.slots.len(), self.count())
    }
}
