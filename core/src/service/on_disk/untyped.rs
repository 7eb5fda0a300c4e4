//! Hides the types of a service on disk and of its store. So the user's crate compiles only this file.

use std::any::Any;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;

use super::redo::Redoing;
use super::{CallEnd, DiskStateMachine, Error, OnDisk, Store};
use crate::format::codec::CodecError;
use crate::format::reply::push_reply;
use crate::format::skip::SKIPPED_REPLY;
use crate::ports::disk::Disk;
use crate::service::context::Context;
use crate::service::encoding::Values;
use crate::service::machine::{Describer, Validator, nanos_of, push_answer_of, push_reply_of, validate};
use crate::service::reshaping::{CannotSplit, MemorySnapshot, OwnedKeys};

/// The reason why a call of the service has failed.
pub(super) enum Failure {
    /// The command cannot be decoded. Nothing has changed.
    Undecodable(CodecError),
    Store(io::Error),
    /// An error or a panic of the service.
    Service(String),
}

impl Failure {
    pub(super) fn into_text(self) -> String {
        match self {
            Failure::Undecodable(error) => error.to_string(),
            Failure::Store(error) => error.to_string(),
            Failure::Service(text) => text,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Store(error)
    }
}

/// A call of the service that writes.
#[derive(Clone)]
pub(super) enum Call {
    Command(Vec<u8>),
    Wake,
    /// A skipped command. The store keeps its reply, but the service is not called.
    Skip,
    /// To the version of the call's context.
    Migration,
}

/// A call of the service that only a reshape makes.
pub(super) enum ReshapeStep<'a> {
    Import(MemorySnapshot<'a>),
    Retain(&'a OwnedKeys),
}

/// Opens the store in a folder, or imports an image there.
type Open = dyn Fn(&Path, Option<&mut dyn Read>) -> io::Result<Box<dyn AnyStore>> + Send + Sync;

type OpenOn = dyn Fn(Arc<dyn Disk>) -> Box<Open> + Send + Sync;

pub(super) struct AnyService {
    pub(super) format: &'static str,
    pub(super) has_no_files: bool,
    pub(super) validator: Validator,
    pub(super) describer: Describer,
    pub(super) open: Box<Open>,
    /// The same for a reshape, which deletes the store afterwards.
    pub(super) open_temporary: Box<Open>,
    /// Gives the same for a simulated disk. `None` if the store needs real files.
    pub(super) open_on: Option<Box<OpenOn>>,
}

/// A [`Store`] with its service.
pub(super) trait AnyStore: Send + Sync {
    fn begin(&self) -> io::Result<Box<dyn AnyTransaction>>;
    fn view(&self) -> io::Result<Box<dyn AnyView>>;
    fn sync(&self) -> io::Result<()>;
    fn sync_step(&self, number: u32) -> io::Result<bool>;
    fn bytes(&self) -> io::Result<u64>;
    fn unused_bytes(&self) -> io::Result<u64>;
    fn scrub(&self, position: u64) -> io::Result<Option<u64>>;
    fn check(&mut self) -> io::Result<()>;
    fn check_import(&self, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()>;
    fn export_compacted(&self, out: &mut dyn Write) -> io::Result<()>;
    fn allow_abandoning(&self) -> bool;
    fn is_abandoned(&self) -> bool;
    fn let_go(&self);
}

pub(super) trait AnyTransaction: Send {
    /// The reply to a command goes to the end of `replies`.
    fn call(&mut self, context: &Context, call: &Call, replies: &mut BytesMut) -> Result<CallEnd, Failure>;
    fn next_wake(&mut self, context: &Context) -> Result<Option<u64>, Failure>;
    fn reshape(&mut self, context: &Context, step: ReshapeStep<'_>) -> Result<CallEnd, Failure>;
    /// Calls `retain_keys`, and returns whether the trait's own method has answered.
    fn lacks_retain_keys(&mut self, context: &Context, keys: &OwnedKeys) -> bool;
    fn put_note(&mut self, key: u64, note: &[u8]) -> io::Result<()>;
    fn remove_notes(&mut self, keys: Range<u64>) -> io::Result<()>;
    fn commit_bytes(&self) -> Option<u64>;
    fn commit(self: Box<Self>) -> io::Result<()>;

    fn postpone_deletes(&mut self) {}

    fn copy_retained(&mut self, _folder: &Path) -> io::Result<Option<Box<dyn AnyStore>>> {
        Ok(None)
    }
}

pub(super) trait AnyView: Send {
    /// The [`Store::View`]. Read it between the next two methods.
    fn typed(&self) -> &dyn Any;
    fn begin_query(&mut self, context: &Context) -> io::Result<()>;
    fn end_query(&mut self) -> io::Result<()>;
    fn query(&mut self, context: &Context, query: &[u8], answers: &mut BytesMut) -> Result<(), Failure>;
    fn note_from(&self, key: u64) -> io::Result<Option<(u64, Vec<u8>)>>;
    fn describe(&self, out: &mut dyn Write) -> io::Result<()>;
    fn export(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
    fn export_to_disk(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
    fn export_unchecked(self: Box<Self>, out: &mut dyn Write) -> io::Result<()>;
}

pub(super) fn erase<S: DiskStateMachine>(service: S) -> AnyService {
    let service = Arc::new(service);
    AnyService {
        format: S::Store::FORMAT,
        has_no_files: S::Store::HAS_NO_FILES,
        validator: validate::<OnDisk<S>>,
        describer: Describer::of::<OnDisk<S>>(),
        open: keeping_commits(opener(service.clone(), S::Store::open, S::Store::import)),
        open_temporary: opener(service.clone(), S::Store::open_temporary, S::Store::import_temporary),
        open_on: S::Store::OPENS_ON_ANY_DISK.then(|| opener_on(service)),
    }
}

fn opener_on<S: DiskStateMachine>(service: Arc<S>) -> Box<OpenOn> {
    Box::new(move |disk| {
        let service = service.clone();
        keeping_commits(Box::new(move |folder, image| {
            let store = S::Store::open_on(disk.clone(), folder, image)?;
            Ok(Box::new(Arc::new(Typed { service: service.clone(), store })))
        }))
    })
}

fn opener<S: DiskStateMachine>(
    service: Arc<S>,
    open: fn(&Path) -> io::Result<S::Store>,
    import: fn(&Path, &mut dyn Read) -> io::Result<S::Store>,
) -> Box<Open> {
    Box::new(move |folder, image| {
        let store = image.map_or_else(|| open(folder), |image| import(folder, image))?;
        Ok(Box::new(Arc::new(Typed { service: service.clone(), store })))
    })
}

fn keeping_commits(open: Box<Open>) -> Box<Open> {
    let open = Arc::<Open>::from(open);
    Box::new(move |folder, image| {
        let (store, open, folder) = (open(folder, image)?, open.clone(), folder.to_owned());
        if !store.allow_abandoning() {
            return Ok(store);
        }
        let reopen = move || open(&folder, None).inspect(|store| _ = store.allow_abandoning());
        Ok(Box::new(Redoing::new(store, Box::new(reopen))))
    })
}

struct Typed<S: DiskStateMachine> {
    service: Arc<S>,
    store: S::Store,
}

/// A transaction or a view. It is dropped before its store.
struct Handle<S: DiskStateMachine, T>(T, Arc<Typed<S>>);

fn failure_of<S: DiskStateMachine>(error: Error) -> Failure {
    S::Store::failure_in(&error)
        .map_or_else(|| Failure::Service(format!("it returned an error: {error}")), Failure::Store)
}

impl<S: DiskStateMachine> AnyStore for Arc<Typed<S>> {
    fn begin(&self) -> io::Result<Box<dyn AnyTransaction>> {
        Ok(Box::new(Handle(self.store.begin()?, self.clone())))
    }

    fn view(&self) -> io::Result<Box<dyn AnyView>> {
        Ok(Box::new(Handle(self.store.view()?, self.clone())))
    }

    fn sync(&self) -> io::Result<()> {
        self.store.sync()
    }

    fn sync_step(&self, number: u32) -> io::Result<bool> {
        self.store.sync_step(number)
    }

    fn bytes(&self) -> io::Result<u64> {
        self.store.bytes()
    }

    fn unused_bytes(&self) -> io::Result<u64> {
        self.store.unused_bytes()
    }

    fn scrub(&self, position: u64) -> io::Result<Option<u64>> {
        self.store.scrub(position)
    }

    fn export_compacted(&self, out: &mut dyn Write) -> io::Result<()> {
        self.store.export_compacted(out)
    }

    fn check_import(&self, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        self.store.check_import(pause)
    }

    fn allow_abandoning(&self) -> bool {
        self.store.allow_abandoning()
    }

    fn is_abandoned(&self) -> bool {
        self.store.is_abandoned()
    }

    fn let_go(&self) {
        self.store.let_go();
    }

    fn check(&mut self) -> io::Result<()> {
        Arc::get_mut(self).expect("a store is checked before its first view").store.check()
    }
}

impl<S: DiskStateMachine> Handle<S, <S::Store as Store>::Transaction> {
    fn within_call<T>(
        &mut self,
        context: &Context,
        call: impl FnOnce(&S, &mut <S::Store as Store>::Transaction) -> Result<T, Error>,
    ) -> Result<(T, CallEnd), Failure> {
        S::Store::begin_call(&mut self.0, context)?;
        // A service may unwrap an error that only this replica's store has caused. So the store speaks first.
        let result = catch_unwind(AssertUnwindSafe(|| {
            let value = call(&self.1.service, &mut self.0)?;
            S::Store::complete_call(&mut self.0).map(|()| value)
        }));
        let end = S::Store::end_call(&mut self.0)?;
        let result = result.unwrap_or_else(|panic| resume_unwind(panic));
        Ok((result.map_err(failure_of::<S>)?, end))
    }
}

impl<S: DiskStateMachine> AnyTransaction for Handle<S, <S::Store as Store>::Transaction> {
    fn call(&mut self, context: &Context, call: &Call, replies: &mut BytesMut) -> Result<CallEnd, Failure> {
        context.encode_events_as(S::ENCODING);
        let ((), end) = match call {
            Call::Command(payload) => {
                let command = Values::<OnDisk<S>>::decode_logged(payload).map_err(Failure::Undecodable)?;
                let (reply, end) = self.within_call(context, |service, transaction| {
                    service.apply(transaction, context, command.value)
                })?;
                push_reply_of::<OnDisk<S>>(context, command.encoding, &reply, replies);
                return Ok(end);
            }
            Call::Skip => (push_reply(replies, Err(SKIPPED_REPLY)), CallEnd::Kept),
            Call::Wake => {
                let ((), end) = self.within_call(context, |service, transaction| {
                    let mut asked = Ok(None);
                    let is_wanted = context.begin_wake(|| {
                        asked = service.next_wake(transaction);
                        *asked.as_ref().ok()?
                    });
                    if is_wanted { service.wake(transaction, context) } else { asked.map(drop) }
                })?;
                // The rollback has brought the timer back, so it would hold up all later ones for ever.
                if end == CallEnd::RolledBack && context.has_claimed_timer() {
                    return Err(Failure::Service("`wake` has rolled the transaction back".to_owned()));
                }
                ((), end)
            }
            Call::Migration => self.within_call(context, |service, transaction| {
                service.migrate(transaction, context.version())
            })?,
        };
        Ok(end)
    }

    fn next_wake(&mut self, context: &Context) -> Result<Option<u64>, Failure> {
        if context.version() < S::TIMERS_SINCE {
            return Ok(None);
        }
        match self.within_call(context, |service, transaction| service.next_wake(transaction))? {
            (time, CallEnd::Kept) => Ok(time.map(nanos_of)),
            (_, CallEnd::RolledBack) => {
                Err(Failure::Service("`next_wake` has rolled the transaction back".to_owned()))
            }
        }
    }

    fn reshape(&mut self, context: &Context, step: ReshapeStep<'_>) -> Result<CallEnd, Failure> {
        let ((), end) = self.within_call(context, |service, transaction| match step {
            ReshapeStep::Import(snapshot) => service.import_snapshot(transaction, snapshot),
            ReshapeStep::Retain(keys) => service.retain_keys(transaction, keys),
        })?;
        Ok(end)
    }

    fn lacks_retain_keys(&mut self, context: &Context, keys: &OwnedKeys) -> bool {
        let asked = self.within_call(context, |service, transaction| {
            Ok(CannotSplit::caused(&service.retain_keys(transaction, keys)))
        });
        matches!(asked, Ok((true, _)))
    }

    fn put_note(&mut self, key: u64, note: &[u8]) -> io::Result<()> {
        S::Store::put_note(&mut self.0, key, note)
    }

    fn remove_notes(&mut self, keys: Range<u64>) -> io::Result<()> {
        S::Store::remove_notes(&mut self.0, keys)
    }

    fn commit_bytes(&self) -> Option<u64> {
        self.1.store.commit_bytes(&self.0)
    }

    fn commit(self: Box<Self>) -> io::Result<()> {
        self.1.store.commit(self.0)
    }

    fn postpone_deletes(&mut self) {
        S::Store::postpone_deletes(&mut self.0);
    }

    fn copy_retained(&mut self, folder: &Path) -> io::Result<Option<Box<dyn AnyStore>>> {
        let Some(store) = self.1.store.copy_retained(&mut self.0, folder)? else { return Ok(None) };
        Ok(Some(Box::new(Arc::new(Typed { service: self.1.service.clone(), store }))))
    }
}

impl<S: DiskStateMachine> AnyView for Handle<S, <S::Store as Store>::View> {
    fn typed(&self) -> &dyn Any {
        &self.0
    }

    fn begin_query(&mut self, context: &Context) -> io::Result<()> {
        S::Store::begin_query(&mut self.0, context)
    }

    fn end_query(&mut self) -> io::Result<()> {
        S::Store::end_query(&mut self.0)
    }

    fn query(&mut self, context: &Context, query: &[u8], answers: &mut BytesMut) -> Result<(), Failure> {
        match Values::<OnDisk<S>>::decode_new(query) {
            Ok(query) => {
                S::Store::begin_query(&mut self.0, context)?;
                let answer =
                    catch_unwind(AssertUnwindSafe(|| self.1.service.query(&self.0, context, query.value)));
                S::Store::end_query(&mut self.0)?;
                let answer = answer.unwrap_or_else(|panic| resume_unwind(panic));
                push_answer_of::<OnDisk<S>>(query.encoding, &answer.map_err(failure_of::<S>)?, answers);
            }
            Err(error) => push_reply(answers, Err(&error.to_string())),
        }
        Ok(())
    }

    fn note_from(&self, key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        S::Store::note_from(&self.0, key)
    }

    fn describe(&self, out: &mut dyn Write) -> io::Result<()> {
        S::Store::describe(&self.0, out)
    }

    fn export(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.1.store.export(self.0, out)
    }

    fn export_unchecked(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.1.store.export_unchecked(self.0, out)
    }

    fn export_to_disk(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        self.1.store.export_to_disk(self.0, out)
    }
}
