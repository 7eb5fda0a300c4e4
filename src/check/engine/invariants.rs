//! Calls the invariants of one group.
//!
//! An invariant may keep a model, even one that it shares with other code. So it must see each record exactly once, and
//! right after it was applied. All replicas should be equal then, and they take turns to be the one that it sees.

use super::panics::catch;
use super::replica::Replica;
use super::{Disturbance, Finding, Judge, Kind, Look};

/// After a restore, invariants see the twin for so many records. Then it alternates with the reference.
const TWIN_RECORDS: u64 = 8;

/// A user's closure, with the notes that it has taken so far.
pub(super) type Invariant = Box<dyn FnMut(Look<'_>) + Send>;

/// The twin's last restore.
#[derive(Clone, Copy)]
pub(super) struct Restore {
    pub(super) way: Disturbance,
    /// The number of records that the invariants have seen since.
    pub(super) records: u64,
}

impl Judge {
    /// The twin, if it has restored a snapshot and has its turn.
    pub(super) fn restored(&self) -> Option<&Replica> {
        let Restore { records, .. } = self.last_restore?;
        (records < TWIN_RECORDS || records.is_multiple_of(2)).then_some(&self.twin)
    }

    pub(super) fn check_invariants(&mut self) -> Result<(), Finding> {
        let fresh = self.freshly_restored()?;
        let mut invariants = std::mem::take(&mut self.invariants);
        let restored = fresh.as_ref().or(self.restored());
        let look = restored.unwrap_or(&self.reference).look(self.shown_log());
        let called = catch(|| {
            invariants.iter_mut().for_each(|invariant| invariant(look));
            Ok(())
        });
        called.map_err(|reason| {
            let at = self.reference.at();
            if restored.is_some() && self.passes_on_reference() {
                // So the two replicas differ, and the diagnosis can find out why.
                Finding::new(
                    Kind::Difference,
                    format!("An invariant fails only on the restored replica, after {at}:"),
                )
                .with(reason)
            } else {
                Finding::new(Kind::Invariant, format!("An invariant fails after {at}."))
                    .with(reason)
                    .with_all(look.note_on_version())
            }
        })?;

        self.invariants = invariants;
        if let Some(restore) = &mut self.last_restore {
            restore.records += 1;
        }
        Ok(())
    }

    /// The first record after a restore may have mended the twin. So a further replica restores the state after it.
    fn freshly_restored(&self) -> Result<Option<Replica>, Finding> {
        let Some(Restore { way, records: 0 }) = self.last_restore.filter(|_| !self.invariants.is_empty())
        else {
            return Ok(None);
        };
        let saved = self.reference.save()?;
        let mut replica = self.reference.restarted_with(&saved)?;
        if way == Disturbance::CatchUp {
            // A replica that catches up has a state already.
            replica.restore(&saved)?;
        }
        Ok(Some(replica))
    }

    /// Repeats the history with new invariants, which see only the reference.
    fn passes_on_reference(&self) -> bool {
        self.anew(true).is_ok_and(|mut judge| {
            self.history.iter().all(|action| {
                judge.last_restore = None;
                judge.act(action.clone()).is_ok()
            })
        })
    }
}
