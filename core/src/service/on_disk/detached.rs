//! The store of a [detached replica](crate::service::detached). It has no notes, and commits only before a read.

use std::any::Any;
use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;

use super::CallEnd;
use super::live::LiveStore;
use super::machine::migrate;
use super::notes::{Head, Stamp};
use super::reshaped::call_methods;
use super::untyped::{AnyStore, AnyTransaction, AnyView, Call, Failure};
use crate::ports::store_folders::Scratch;
use crate::service::context::Context;
use crate::service::detached::{MakeScratch, Place, as_text};
use crate::service::machine::Capture;
use crate::service::reshaping::{MemorySnapshot, OwnedKeys};

/// Remembers that a temporary store has failed, for which the service is not to blame. The error itself reaches its reader as a text,
/// often through a panic. Clones share their memory.
#[derive(Clone, Default)]
pub struct StoreFailure(Arc<AtomicBool>);

impl StoreFailure {
    /// Whether a store has failed.
    pub fn has_happened(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn note(&self, error: impl Display) -> String {
        self.0.store(true, Ordering::Relaxed);
        format!("the temporary store has failed: {error}")
    }

    fn explain(&self, failure: Failure) -> String {
        if let Failure::Store(error) = failure { self.note(error) } else { failure.into_text() }
    }
}

/// The fields are dropped in this order, as a store expects.
pub(in crate::service) struct DetachedStore {
    /// The view that invariants read, until the next change.
    shown: OnceCell<Box<dyn AnyView>>,
    pending: RefCell<Option<Pending>>,
    opened: Option<(Box<dyn AnyStore>, Scratch)>,
    live: Arc<LiveStore>,
    scratch: MakeScratch,
    failure: StoreFailure,
}

/// The open transaction.
struct Pending {
    transaction: Box<dyn AnyTransaction>,
    /// The calls so far, in case a later one rolls them back.
    calls: Vec<(Context, Call)>,
}

impl DetachedStore {
    pub(in crate::service) fn new(live: Arc<LiveStore>, scratch: MakeScratch, failure: StoreFailure) -> Self {
        DetachedStore {
            shown: OnceCell::new(),
            pending: RefCell::new(None),
            opened: None,
            live,
            scratch,
            failure,
        }
    }

    /// Replaces the store with an image, or with an empty one.
    pub(in crate::service) fn open(&mut self, image: Option<&mut dyn Read>) -> Result<(), String> {
        self.shown.take();
        self.pending.take();
        let folder = (self.scratch)()
            .map_err(|error| self.failure.note(format_args!("cannot create a temporary folder: {error}")))?;
        let store =
            (self.live.service.open)((*folder).as_ref(), image).map_err(|error| self.failure.note(error))?;
        self.opened = Some((store, folder));
        Ok(())
    }

    /// Takes the store from `version` to the one that is in force at `place`.
    pub(in crate::service) fn migrate(&mut self, place: Place, version: u32) -> Result<(), String> {
        let mut head = Head { last: Stamp::of(&place.context()), version, ..Head::default() };
        let transaction = &mut *self.pending()?.transaction;
        migrate(transaction, &mut head, place.origin, place.versions, None)
            .map_err(|failure| self.failure.explain(failure))?;
        self.commit()
    }

    /// Calls the service's methods for a reshape.
    pub(in crate::service) fn reshape<'a>(
        &mut self,
        context: &Context,
        snapshot: Option<MemorySnapshot<'a>>,
        keys: Option<&'a OwnedKeys>,
    ) -> Result<(), String> {
        call_methods(&mut *self.pending()?.transaction, context, snapshot, keys)?;
        self.commit()
    }

    pub(in crate::service) fn lacks_retain_keys(&mut self, context: &Context, keys: &OwnedKeys) -> bool {
        self.pending().is_ok_and(|pending| pending.transaction.lacks_retain_keys(context, keys))
    }

    /// Applies a command, or a wake.
    pub(in crate::service) fn apply(
        &mut self,
        context: &Context,
        command: Option<&[u8]>,
        reply: &mut BytesMut,
    ) -> Result<(), String> {
        let call = command.map_or(Call::Wake, |command| Call::Command(command.to_vec()));
        let store_failure = self.failure.clone();
        let explain = |failure| store_failure.explain(failure);
        let pending = self.pending()?;
        if pending.transaction.call(context, &call, reply).map_err(explain)? == CallEnd::Kept {
            pending.calls.push((context.clone().without_events(), call));
            return Ok(());
        }

        context.with_events(BytesMut::clear);
        let earlier_calls = std::mem::take(&mut pending.calls);
        self.pending.take();
        for (context, call) in earlier_calls {
            self.pending()?.transaction.call(&context, &call, &mut BytesMut::new()).map_err(explain)?;
        }
        self.commit()
    }

    pub(in crate::service) fn next_wake(&mut self, context: &Context) -> Result<Option<u64>, String> {
        self.pending()?.transaction.next_wake(context).map_err(|failure| self.failure.explain(failure))
    }

    pub(in crate::service) fn query(
        &self,
        context: &Context,
        query: &[u8],
        answers: &mut BytesMut,
    ) -> Result<(), String> {
        self.view()?.query(context, query, answers).map_err(|failure| self.failure.explain(failure))
    }

    /// The store's own view, as a query gets it.
    pub(in crate::service) fn state(&self, context: &Context) -> Result<&dyn Any, String> {
        if let Some(view) = self.shown.get() {
            return Ok(view.typed());
        }
        let mut view = self.view()?;
        view.begin_query(context).map_err(as_text)?;
        Ok(self.shown.get_or_init(|| view).typed())
    }

    pub(in crate::service) fn capture_text(&self) -> Result<Capture, String> {
        let view = self.view()?;
        Ok(Box::new(move |out| view.describe(out).map(|()| 0)))
    }

    pub(in crate::service) fn export(&self, out: &mut dyn Write) -> Result<(), String> {
        self.view()?.export(out).map_err(as_text)
    }

    /// Commits, and lets the store clean up after its commits.
    pub(super) fn sync(&self) -> Result<(), String> {
        self.commit()?;
        self.store().sync().map_err(|error| self.failure.note(error))
    }

    pub(super) fn folder(&self) -> PathBuf {
        (*self.opened.as_ref().expect("a replica begins or restores first").1).as_ref().to_owned()
    }

    fn store(&self) -> &dyn AnyStore {
        &*self.opened.as_ref().expect("a replica begins or restores first").0
    }

    fn pending(&mut self) -> Result<&mut Pending, String> {
        if let Some(mut view) = self.shown.take() {
            view.end_query().map_err(as_text)?;
        }
        let pending = match self.pending.take() {
            Some(pending) => pending,
            None => Pending { transaction: self.store().begin().map_err(as_text)?, calls: Vec::new() },
        };
        Ok(self.pending.get_mut().insert(pending))
    }

    fn commit(&self) -> Result<(), String> {
        self.pending
            .take()
            .map_or(Ok(()), |pending| pending.transaction.commit().map_err(|error| self.failure.note(error)))
    }

    fn view(&self) -> Result<Box<dyn AnyView>, String> {
        self.commit()?;
        self.store().view().map_err(as_text)
    }
}
