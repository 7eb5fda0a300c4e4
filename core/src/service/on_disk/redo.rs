//! Keeps the commits of a store that can [abandon](super::Store::is_abandoned) its files to end a call.
//!
//! Such a store is then like one after a crash: it has lost its commits since the last sync. So their steps are kept
//! until a sync has covered them. Whoever next uses the store does this, while all others wait:
//!
//! 1. It opens the files again.
//! 2. It finds the last commit that they have, by the stored `Head`, which says how far the store has applied the log.
//! 3. It repeats the later commits. Only the service sees that.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;

use super::CallEnd;
use super::notes::HEAD_KEY;
use super::untyped::{AnyStore, AnyTransaction, AnyView, Call, Failure, ReshapeStep};
use crate::ports::runtime::{self, lock};
use crate::service::context::Context;
use crate::service::panics::contain;
use crate::service::reshaping::OwnedKeys;

/// A commit syncs the store if the kept steps take this much memory.
const KEPT_BYTES_MAX: usize = 16 << 20;

pub(super) type Reopen = Box<dyn Fn() -> io::Result<Box<dyn AnyStore>> + Send + Sync>;

/// A store that never loses a commit while it is open.
pub(super) struct Redoing(Arc<Shared>);

struct Shared {
    reopen: Reopen,
    state: Mutex<State>,
}

struct State {
    store: Arc<dyn AnyStore>,
    /// The encoded `Head` that the store had before the first commit in `unsynced`. `None` before the first transaction.
    synced_head: Option<Vec<u8>>,
    unsynced: VecDeque<Commit>,
    unsynced_bytes: usize,
    /// The number of all commits so far.
    commits: u64,
}

#[derive(Default)]
struct Commit {
    steps: Vec<Step>,
    bytes: usize,
    /// The encoded `Head` that this commit wrote, if any. It says how far the store has applied the log.
    head: Option<Vec<u8>>,
}

enum Step {
    Call(Context, Call),
    PutNote(u64, Vec<u8>),
    RemoveNotes(Range<u64>),
}

impl Redoing {
    pub(super) fn new(store: Box<dyn AnyStore>, reopen: Reopen) -> Self {
        let state = State {
            store: store.into(),
            synced_head: None,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            commits: 0,
        };
        Redoing(Arc::new(Shared { reopen, state: Mutex::new(state) }))
    }
}

impl Shared {
    /// Locks the state. If the store was abandoned, first opens it again and repeats its lost commits.
    fn whole(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = lock(&self.state);
        if state.store.is_abandoned() {
            let store = (self.reopen)()?;
            // This may be any thread, but the service must get the stack that it has on the replica's.
            let mut repeated = Ok(Ok(()));
            let lost = &*state;
            runtime::on_large_stack(&mut || repeated = contain(|| lost.repeat_lost_commits(&*store)));
            repeated
                .map_err(|panic| io::Error::other(format!("a repeated command has panicked: {panic}")))??;
            state.store = store.into();
        }
        Ok(state)
    }

    fn store(&self) -> io::Result<Arc<dyn AnyStore>> {
        Ok(self.whole()?.store.clone())
    }

    /// Repeats `work` if the store was abandoned meanwhile. `work` also gets the number of the commits before it.
    fn outlast_abandoning<T>(&self, work: impl Fn(&dyn AnyStore, u64) -> io::Result<T>) -> io::Result<T> {
        loop {
            let (store, commits) = self.whole().map(|state| (state.store.clone(), state.commits))?;
            match work(&*store, commits) {
                Err(_) if store.is_abandoned() => {}
                result => return result,
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let commits = self.outlast_abandoning(|store, commits| store.sync().map(|()| commits))?;
        lock(&self.state).forget_up_to(commits);
        Ok(())
    }
}

impl State {
    fn repeat_lost_commits(&self, store: &dyn AnyStore) -> io::Result<()> {
        // A sync may have covered more commits than it knew of.
        let head = Some(head_of(store)?);
        let first_lost = match self.unsynced.iter().rposition(|commit| commit.head == head) {
            Some(position) => position + 1,
            None if self.synced_head == head => 0,
            None => return Err(io::Error::other("its files were changed or removed while it was open")),
        };
        self.unsynced.range(first_lost..).try_for_each(|commit| commit.repeat(store))
    }

    fn forget_up_to(&mut self, commits: u64) {
        let later = (self.commits - commits) as usize;
        for commit in self.unsynced.drain(..self.unsynced.len().saturating_sub(later)) {
            self.unsynced_bytes -= commit.bytes;
            self.synced_head = commit.head.or(self.synced_head.take());
        }
    }
}

/// The store's encoded `Head`. It is empty in a new store.
fn head_of(store: &dyn AnyStore) -> io::Result<Vec<u8>> {
    Ok(store.view()?.note_from(HEAD_KEY)?.map(|(_, note)| note).unwrap_or_default())
}

impl Commit {
    fn add(&mut self, step: Step) {
        self.bytes += size_of::<Step>();
        if let Step::Call(_, Call::Command(bytes)) | Step::PutNote(_, bytes) = &step {
            self.bytes += bytes.len();
        }
        self.steps.push(step);
    }

    fn repeat(&self, store: &dyn AnyStore) -> io::Result<()> {
        let mut transaction = store.begin()?;
        for step in &self.steps {
            match step {
                Step::Call(context, call) => match transaction.call(context, call, &mut BytesMut::new()) {
                    Ok(CallEnd::Kept) => {}
                    Err(Failure::Store(error)) => return Err(error),
                    _ => {
                        let text = format!("record {} is not deterministic", context.index());
                        return Err(io::Error::other(text));
                    }
                },
                Step::PutNote(key, note) => transaction.put_note(*key, note)?,
                Step::RemoveNotes(keys) => transaction.remove_notes(keys.clone())?,
            }
        }
        transaction.commit()
    }
}

impl AnyStore for Redoing {
    fn begin(&self) -> io::Result<Box<dyn AnyTransaction>> {
        let mut state = self.0.whole()?;
        if state.synced_head.is_none() {
            state.synced_head = Some(head_of(&*state.store)?);
        }
        let store = state.store.clone();
        // A transaction may wait for a sync, and views must not wait with it.
        drop(state);
        let (inner, shared) = (store.begin()?, self.0.clone());
        Ok(Box::new(Recording { inner, shared, commit: Commit::default(), is_whole: true }))
    }

    fn view(&self) -> io::Result<Box<dyn AnyView>> {
        self.0.store()?.view()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn sync_step(&self, number: u32) -> io::Result<bool> {
        self.0.outlast_abandoning(|store, commits| {
            let goes_on = store.sync_step(number)?;
            if number == 0 {
                lock(&self.0.state).forget_up_to(commits);
            }
            Ok(goes_on)
        })
    }

    fn bytes(&self) -> io::Result<u64> {
        self.0.store()?.bytes()
    }

    fn unused_bytes(&self) -> io::Result<u64> {
        self.0.store()?.unused_bytes()
    }

    fn scrub(&self, position: u64) -> io::Result<Option<u64>> {
        self.0.outlast_abandoning(|store, _| store.scrub(position))
    }

    fn check(&mut self) -> io::Result<()> {
        let state = Arc::get_mut(&mut self.0).map(|shared| shared.state.get_mut());
        let store =
            state.and_then(|state| Arc::get_mut(&mut state.unwrap_or_else(PoisonError::into_inner).store));
        store.expect("a store is checked before its first use").check()
    }

    fn check_import(&self, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        self.0.store()?.check_import(pause)
    }

    fn export_compacted(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.store()?.export_compacted(out)
    }

    fn allow_abandoning(&self) -> bool {
        false
    }

    fn is_abandoned(&self) -> bool {
        false
    }

    fn let_go(&self) {
        lock(&self.0.state).store.let_go();
    }
}

/// A transaction that keeps its steps.
struct Recording {
    inner: Box<dyn AnyTransaction>,
    shared: Arc<Shared>,
    commit: Commit,
    /// Whether `commit` has all steps. Otherwise the commit is synced at once.
    is_whole: bool,
}

impl AnyTransaction for Recording {
    fn call(&mut self, context: &Context, call: &Call, replies: &mut BytesMut) -> Result<CallEnd, Failure> {
        let end = self.inner.call(context, call, replies)?;
        self.commit.add(Step::Call(context.for_repeat(), call.clone()));
        Ok(end)
    }

    fn next_wake(&mut self, context: &Context) -> Result<Option<u64>, Failure> {
        self.inner.next_wake(context)
    }

    fn reshape(&mut self, context: &Context, step: ReshapeStep<'_>) -> Result<CallEnd, Failure> {
        self.is_whole = false;
        self.inner.reshape(context, step)
    }

    fn lacks_retain_keys(&mut self, context: &Context, keys: &OwnedKeys) -> bool {
        self.is_whole = false;
        self.inner.lacks_retain_keys(context, keys)
    }

    fn put_note(&mut self, key: u64, note: &[u8]) -> io::Result<()> {
        if key == HEAD_KEY {
            self.commit.head = Some(note.to_vec());
        }
        self.commit.add(Step::PutNote(key, note.to_vec()));
        self.inner.put_note(key, note)
    }

    fn remove_notes(&mut self, keys: Range<u64>) -> io::Result<()> {
        self.commit.add(Step::RemoveNotes(keys.clone()));
        self.inner.remove_notes(keys)
    }

    fn commit_bytes(&self) -> Option<u64> {
        self.inner.commit_bytes()
    }

    fn commit(self: Box<Self>) -> io::Result<()> {
        let Recording { inner, shared, commit, is_whole } = *self;
        inner.commit()?;
        let mut state = lock(&shared.state);
        state.commits += 1;
        state.unsynced_bytes += commit.bytes;
        state.unsynced.push_back(commit);
        let can_wait = is_whole && state.unsynced_bytes < KEPT_BYTES_MAX;
        drop(state);
        if can_wait { Ok(()) } else { shared.sync() }
    }
}
