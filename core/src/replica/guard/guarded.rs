//! All that the loop which applies records sees of failures and skips.

use bytes::BytesMut;

use super::gate::{Admission, Gate, Standpoint};
use crate::format::entry::Entry;
use crate::format::record::RecordRef;
use crate::format::skip::RecordId;
use crate::monitoring::spans;
use crate::replica::interpreter::Interpreter;
use crate::replica::{AppliedState, or_halt_on_disk};
use crate::service::allowance::DiskShare;
use crate::service::context::Context;
use crate::service::machine::Machine;

/// Takes records of one entry through the gate, within one job.
pub(in crate::replica) struct Guarded<'a> {
    applying: &'a AppliedState,
    gate: &'a Gate,
    entry: &'a Entry,
    standpoint: Standpoint,
    /// The place at which the job has begun in this entry, or that after its last skip.
    begun: Interpreter,
    context: Context,
    has_spans: bool,
    /// The room on the disk that these records may use.
    _disk_share: Option<DiskShare<'a>>,
}

/// Proves that this replica will never agree to skip the records up to a log index. Only then may anybody see them.
pub(in crate::replica) struct Released(u64);

impl Released {
    pub(in crate::replica) fn last_index(&self) -> u64 {
        self.0
    }
}

impl<'a> Guarded<'a> {
    #[inline]
    pub(in crate::replica) fn new(
        applying: &'a AppliedState,
        machine: &dyn Machine,
        entry: &'a Entry,
        begun: Interpreter,
        standpoint: Standpoint,
    ) -> Self {
        let gate = &*applying.gate;
        // The former cluster has applied a restored entry, so no limit may fail it here.
        if begun.numbering.token.is_restored() {
            gate.settle(begun.numbering.last_index);
        }
        // A store gets limits only if the replica survives a record that exceeds them.
        let limited = machine.store().filter(|_| gate.settings.is_some());
        let disk_share = limited.map(|store| gate.allowance.share_disk(&store.setting().room));
        let mut context = begun.context(applying.origin).emitting_to(&applying.events);
        if disk_share.is_some() {
            context = context.with_allowance(gate.allowance.clone());
        }
        Guarded {
            applying,
            gate,
            entry,
            standpoint,
            begun,
            context,
            has_spans: spans::are_enabled(),
            _disk_share: disk_share,
        }
    }

    /// Applies or skips the record after `place`, and appends its reply. Returns `None` if the replica must wait before it.
    #[inline]
    pub(in crate::replica) fn apply_next(
        &mut self,
        place: &mut Interpreter,
        machine: &mut dyn Machine,
        replies: &mut BytesMut,
    ) -> Option<RecordRef<'a>> {
        let Guarded { applying, gate, entry, has_spans, .. } = *self;
        let id = RecordId::of(&entry.header, place.index + 1);
        let reply_start = replies.len();
        let enter_span = |number, index| {
            let span = has_spans.then(|| spans::apply(applying.telemetry.node, number, index));
            span.flatten().map(tracing::Span::entered)
        };
        match or_halt_on_disk(gate.admit(id, self.standpoint)) {
            Admission::Apply => {
                match place.apply_next(entry, machine, &mut self.context, replies, enter_span) {
                    Ok(record) if gate.finish(id) => return Some(record),
                    // The record has failed, or this replica has promised meanwhile not to apply it.
                    undone => {
                        replies.truncate(reply_start);
                        *place = applying.park(machine, entry, self.begun, id.index, undone.err());
                    }
                }
            }
            Admission::Skip => {
                applying.keep_record(entry, *place);
                match place.skip_next(entry, machine, &mut self.context, replies) {
                    Ok(record) => {
                        // An undo only counts records from here, so it would forget that a wake was skipped.
                        self.begun = *place;
                        return Some(record);
                    }
                    Err(fault) => {
                        replies.truncate(reply_start);
                        *place = applying.park(machine, entry, self.begun, id.index, Some(fault));
                    }
                }
            }
            Admission::Wait => {}
        }
        assert_eq!(place.index + 1, id.index, "a replica waits right before its record");
        // The debugger gets a copy of a record that has failed.
        if gate.stall().is_some_and(|stall| stall.obstacle.failure().is_some()) {
            applying.keep_record(entry, *place);
        }
        None
    }

    /// Notes that the records up to `index` may have been seen, so that a later run of this node knows it, too.
    pub(in crate::replica) fn release(&self, index: u64) -> Released {
        or_halt_on_disk(self.gate.pass(index));
        Released(index)
    }
}
