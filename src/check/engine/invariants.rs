//! Calls the invariants of one group: on the reference, and on the replicas that were rebuilt.
//!
//! An invariant may keep a model, so it must see each record exactly once. But a replica that is restored after a record
//! must meet the invariant for that record, before a further one can mend its state. So a second set of the invariants
//! *lags*: it sees a record only when the state is about to change again. Until then, a clone of it can judge any replica.

use super::panics::catch;
use super::replica::Replica;
use super::{Finding, Kind, Logged, Look};

/// A user's closure, with the notes that it has taken so far.
pub(in crate::check) trait Invariant: Send + Sync {
    fn check(&mut self, look: Look<'_>);

    fn duplicate(&self) -> Box<dyn Invariant>;
}

impl<F: FnMut(Look<'_>) + Clone + Send + Sync + 'static> Invariant for F {
    fn check(&mut self, look: Look<'_>) {
        self(look);
    }

    fn duplicate(&self) -> Box<dyn Invariant> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn Invariant> {
    fn clone(&self) -> Self {
        (**self).duplicate()
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Invariants {
    leading: Vec<Box<dyn Invariant>>,
    lagging: Vec<Box<dyn Invariant>>,
    /// Whether the lagging set has yet to see the last record.
    is_behind: bool,
}

impl Invariants {
    pub(super) fn new(invariants: &[Box<dyn Invariant>]) -> Invariants {
        Invariants { leading: invariants.to_vec(), lagging: invariants.to_vec(), is_behind: false }
    }

    /// Checks the reference after a new record.
    pub(super) fn check_record(&mut self, reference: &Replica, log: &[Logged]) -> Result<(), Finding> {
        assert!(!self.is_behind, "the lagging invariants have missed a record");
        self.is_behind = true;
        check(&mut self.leading, reference, log)
    }

    /// Checks another replica, if the state is still that of the last record.
    pub(super) fn check_rebuilt(&self, replica: &Replica, log: &[Logged]) -> Result<(), Finding> {
        if self.is_behind { check(&mut self.lagging.clone(), replica, log) } else { Ok(()) }
    }

    /// Brings the lagging set up to the last record. Call this before the state changes.
    pub(super) fn catch_up(&mut self, twin: &Replica, log: &[Logged]) -> Result<(), Finding> {
        if !std::mem::take(&mut self.is_behind) {
            return Ok(());
        }
        if twin.is_restored {
            return check(&mut self.lagging, twin, log);
        }
        self.lagging.clone_from(&self.leading);
        Ok(())
    }
}

fn check(invariants: &mut [Box<dyn Invariant>], replica: &Replica, log: &[Logged]) -> Result<(), Finding> {
    let look = replica.look(log);
    let called = catch(|| {
        invariants.iter_mut().for_each(|invariant| invariant.check(look));
        Ok(())
    });
    called.map_err(|reason| {
        let at = replica.at();
        if replica.is_restored {
            // The reference has passed. So the two differ, and the diagnosis can find out why.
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
    })
}
