//! Shows the state to queries and to the program's own reads: in memory between two records, and on disk through a view.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::sync::oneshot;

use super::commits::is_commit_overdue;
use super::{JobSize, Replica};
use crate::error::Stopped;
use crate::planted::{self, Bug};
use crate::ports::room::Room;
use crate::ports::runtime;
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::machine::Machine;
use crate::service::on_disk::live::{LiveStore, Unanswered, View};
use crate::service::panics::contain;

/// Pause before a query tries again to open a view.
const VIEW_PAUSE: Duration = Duration::from_millis(20);

/// The memory that a store may allocate for one query.
const QUERY_MEMORY_BYTES: u64 = 256 << 20;

/// The temporary files of one query may take one part in this many of the spare room, because queries run side by side.
const QUERY_DISK_SHARES: u64 = 8;

/// Answers one query, like [`Machine::query`].
pub(crate) type Ask<'a> = &'a mut dyn FnMut(&[u8], &mut BytesMut) -> Result<(), Unanswered>;

/// One state, while a job reads it.
pub(crate) enum Readable<'a> {
    InMemory(&'a dyn Machine),
    OnDisk(&'a mut View),
    Damaged,
}

impl Readable<'_> {
    pub(crate) fn query(
        &mut self,
        context: &Context,
        query: &[u8],
        answers: &mut BytesMut,
    ) -> Result<(), Unanswered> {
        match self {
            Readable::InMemory(machine) => machine.query(context, query, answers).map_err(Unanswered::Failed),
            Readable::OnDisk(view) => view.query(context, query, answers),
            Readable::Damaged => Err(Unanswered::Damage),
        }
    }

    /// Calls `look` with the user's state machine, or with the view of the store.
    pub(crate) fn look(self, context: &Context, look: impl FnOnce(&dyn Any)) -> Result<(), Unanswered> {
        match self {
            Readable::InMemory(machine) => {
                contain(|| look(machine.state().unwrap_or(&()))).map_err(Unanswered::Failed)
            }
            Readable::OnDisk(view) => view.look(context, look),
            Readable::Damaged => Err(Unanswered::Damage),
        }
    }
}

impl Replica {
    /// Lets `job` read one state. On disk, dropping the future interrupts it.
    ///
    /// The state has all applied records. Only while a slow command holds up a store's commit, it may end at `at_least`.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        size: JobSize,
        at_least: u64,
        mut job: impl FnOnce(Readable<'_>, &Context) -> T + Send + 'static,
    ) -> Result<T, Stopped> {
        let Some(store) = self.store() else {
            return self.with_state(size, |machine, context| job(Readable::InMemory(machine), context)).await;
        };
        let awaited = InterruptOnDrop(Arc::default());
        awaited.0.set_memory_bytes(QUERY_MEMORY_BYTES);
        loop {
            let allowance = awaited.0.clone();
            let applied = self.committed_context(store, at_least).await?;
            let ((done, result), live) = (oneshot::channel(), store.clone());
            store.setting().readers.worker().submit(move || {
                let answered = match view_from(&live, applied.clone()) {
                    Some((mut view, context)) => {
                        allowance.set_disk_bytes(query_disk_bytes(&live.setting().room));
                        let context = context.with_allowance(allowance);
                        Ok(job(Readable::OnDisk(&mut view), &context))
                    }
                    None if live.damage().is_some() => Ok(job(Readable::Damaged, &applied)),
                    None => Err(job),
                };
                drop(done.send(answered));
            });
            let result = result.await;
            // A query that has met damage goes to another node.
            self.stop.get().map_or(Ok(()), Err)?;
            match result.map_err(|_| Stopped::Shutdown)? {
                Ok(answers) => return Ok(answers),
                Err(unused) => job = unused,
            }
            runtime::sleep(VIEW_PAUSE).await;
        }
    }

    /// Waits for the commit of the applied records. Returns the context of the oldest state that the query may see.
    pub(super) async fn committed_context(
        &self,
        store: &LiveStore,
        at_least: u64,
    ) -> Result<Context, Stopped> {
        let applied = self.applying.context();
        let last_commit = || store.head().context(self.origin());
        if planted::is(Bug::ReadBeforeCommit) {
            return Ok(last_commit());
        }
        store.postponed.note_query();
        crate::sometimes!(store.postponed.since().is_some(), "a query makes its store commit");
        loop {
            match runtime::timeout(VIEW_PAUSE, self.commit_store(applied.index())).await {
                Ok(committed) => return committed.map(|()| applied),
                // The replica may be importing a new store. The query then goes to another node.
                Err(_) if store.is_broken() => return Ok(applied),
                Err(_) if is_commit_overdue(store) && store.head().last.index >= at_least => {
                    return Ok(last_commit());
                }
                Err(_) => {}
            }
        }
    }
}

/// A nearly full node has no spare room, but still serves reads. Its queries share a quarter of what is left.
fn query_disk_bytes(room: &Room) -> u64 {
    room.available_bytes().max(room.command_bytes() / 4) / QUERY_DISK_SHARES
}

struct InterruptOnDrop(Arc<Allowance>);

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        self.0.set_interrupted(true);
    }
}

/// A view of the state that `applied` describes, or of a later one. There is none during a rebuild.
fn view_from(store: &Arc<LiveStore>, applied: Context) -> Option<(View, Context)> {
    let view = store
        .view()
        .inspect_err(|error| crate::throttled!(warn, %error, "queries wait, because the store gives no view"))
        .ok()?;
    let context = match (view.head.last.index, view.head.version).cmp(&(applied.index(), applied.version())) {
        std::cmp::Ordering::Less => return None,
        std::cmp::Ordering::Equal => applied,
        std::cmp::Ordering::Greater => view.head.context(store.setting().origin),
    };
    Some((view, context))
}
