//! Makes a failing script as short as it can, by leaving out ever smaller runs of its steps.

use std::time::Duration;

use lovebird_core::ports::runtime::Instant;

use super::script::{Move, Script};
use super::world::{Failed, World};
use crate::check::engine::{Definition, Kind};

/// After this time, the shortest script so far is reported.
const TIME_MAX: Duration = Duration::from_secs(20);

/// A difference may depend on the order of a hash table. So a script this short gets several attempts.
const SHORT_STEPS_MAX: usize = 30;
const ATTEMPTS: usize = 3;

struct Search<'a> {
    definition: &'a Definition,
    script: Script,
    failed: Box<Failed<'a>>,
    deadline: Instant,
}

pub(super) fn shrink<'a>(
    definition: &'a Definition,
    mut script: Script,
    failed: Box<Failed<'a>>,
) -> Box<Failed<'a>> {
    script.steps.truncate(failed.steps);
    let mut search = Search { definition, script, failed, deadline: Instant::now() + TIME_MAX };
    loop {
        let before = search.script.clone();
        search.attempt(Script { begins_old: false, ..before.clone() });
        search.leave_out_kinds();
        search.change_runs(|_| None);
        search.change_runs(|step| Some(if step == Move::Command { Move::Skip } else { step }));
        search.join_pauses();
        if search.script == before {
            return search.failed;
        }
    }
}

impl Search<'_> {
    /// Keeps the script if it fails in the same way.
    fn attempt(&mut self, mut script: Script) -> bool {
        if script == self.script || Instant::now() >= self.deadline {
            return false;
        }
        let kind = self.failed.finding.kind;
        let is_quick =
            script.steps.len() <= SHORT_STEPS_MAX && !matches!(script.steps.last(), Some((Move::Replay, _)));
        let attempts = if is_quick && matches!(kind, Kind::Difference | Kind::Feed) { ATTEMPTS } else { 1 };
        let mut failures = (0..attempts).filter_map(|_| World::run(self.definition, &script).err());
        let Some(failed) = failures.find(|failed| failed.finding.kind == kind) else { return false };
        script.steps.truncate(failed.steps);
        self.script = script;
        self.failed = failed;
        true
    }

    fn leave_out_kinds(&mut self) {
        let kinds: [fn(&Move) -> bool; 5] = [
            |step| *step != Move::Command,
            |step| matches!(step, Move::Disturb(_)),
            |step| matches!(step, Move::Pass(_)),
            |step| *step == Move::Query,
            |step| *step == Move::Deliver,
        ];
        for is_of_kind in kinds {
            let mut script = self.script.clone();
            let last = script.steps.pop();
            script.steps.retain(|(step, _)| !is_of_kind(step));
            script.steps.extend(last);
            self.attempt(script);
        }
    }

    /// Replaces the steps of ever smaller runs by what `change` makes of them.
    fn change_runs(&mut self, change: fn(Move) -> Option<Move>) {
        let mut size = self.script.steps.len();
        while size > 0 {
            let mut start = 0;
            while start < self.script.steps.len() {
                let length = self.script.steps.len();
                // The last step shows the failure. So it is tried only alone.
                let end = if size == 1 { start + 1 } else { (start + size).min(length - 1) };
                let mut script = self.script.clone();
                let changed = self.script.steps[start..end]
                    .iter()
                    .filter_map(|(step, seed)| Some((change(*step)?, *seed)));
                script.steps.splice(start..end, changed);
                if !self.attempt(script) {
                    start += size;
                }
            }
            size = if size == 1 { 0 } else { size.min(self.script.steps.len()).div_ceil(2) };
        }
    }

    fn join_pauses(&mut self) {
        let mut script = self.script.clone();
        script.steps.dedup_by(|(next, _), (kept, _)| match (next, kept) {
            (Move::Pass(more), Move::Pass(nanos)) => {
                *nanos += *more;
                true
            }
            _ => false,
        });
        self.attempt(script);
    }
}
