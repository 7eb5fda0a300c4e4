//! The loop that applies the records of one entry. Each feature has one seam in it:
//!
//! | feature | seam |
//! |---|---|
//! | skips | [`Guarded`] |
//! | the audit, the sessions, the subscribers | one step each in [`Outputs`] |
//! | a store | [`Machine::wants_commit`], and the commit at the end, if it is [due](crate::replica::commits) |

use super::outputs::Outputs;
use super::{Job, Step, StepEnd};
use crate::replica::guard::Guarded;
use crate::replica::interpreter::Effect;
use crate::replica::{AppliedState, or_halt};
use crate::service::machine::Machine;

impl Step {
    /// Applies records until the entry is complete, the job's time is over, or a record must wait.
    ///
    /// The members can agree to skip a record that fails, but only if none of them has shown its effect. So this
    /// replica first *releases* its records, which rules out their skip, and only then lets anybody see them.
    #[inline]
    pub(super) fn apply_records(
        &mut self,
        applying: &AppliedState,
        machine: &mut dyn Machine,
        job: &mut Job,
    ) -> StepEnd {
        let Step { entry, interpreter, effect, replies, digest, .. } = self;
        if !matches!(effect, Effect::Commands | Effect::Wake) {
            return StepEnd::Complete;
        }
        let has_store = machine.store().is_some();
        let before = interpreter.index;
        // The guard remembers the present place, to undo a record that fails.
        let mut guarded = Guarded::new(applying, machine, entry, *interpreter, self.standpoint);
        let mut outputs = Outputs::new(applying, entry, interpreter, replies, digest.as_mut());
        let mut end = StepEnd::Paused;

        while interpreter.has_records() {
            // Admit the record, and apply or skip it. If it must wait, it has left no trace.
            let reply_start = outputs.reply_buffer().len();
            let Some(record) = guarded.apply_next(interpreter, machine, outputs.reply_buffer()) else {
                end = StepEnd::Stalled;
                break;
            };
            outputs.collect(interpreter.index, record, reply_start);
            // Pause if the job has had its share of records or time, or if the store has rolled back.
            job.steps += 1;
            if job.is_over() || (has_store && machine.wants_commit()) {
                break;
            }
            // Small commands may have large outputs, which must not pile up until the end. They need not wait for
            // the store's commit, because the log has made their records durable.
            if outputs.is_full() {
                outputs.publish(guarded.release(interpreter.index));
            }
        }
        // If the very first record must wait, there is nothing to show. The wait may be long, so the store catches up.
        if end == StepEnd::Stalled && interpreter.index == before {
            or_halt(applying.commit_postponed(machine));
            return end;
        }

        // Commit. A query can see a store from its commit on, so the records are released first.
        let released = guarded.release(interpreter.index);
        or_halt(match end {
            StepEnd::Stalled => interpreter.commit(machine),
            _ => interpreter.commit_if_due(machine),
        });

        // Publish. Whoever waits for this log index then finds the state, the replies and the events.
        outputs.publish(released);
        applying.reach(interpreter.index, interpreter.numbering.time);
        if interpreter.has_records() { end } else { StepEnd::Complete }
    }
}
