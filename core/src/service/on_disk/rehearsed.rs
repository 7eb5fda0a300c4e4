//! Lets a [rehearsal](crate::history::rehearsal) apply records to a store in a temporary folder.
//!
//! The service gets the same calls and contexts as on a node. But the store keeps no outputs, and a failure ends the rehearsal.

use std::any::Any;
use std::cell::RefCell;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::BytesMut;

use super::NO_PAST;
use super::detached::{DetachedStore, StoreFailure};
use super::live::LiveStore;
use super::notes::{Head, Stamp};
use crate::format::codec::CodecError;
use crate::format::fence::Token;
use crate::format::identity::ClusterId;
use crate::format::reply::push_reply;
use crate::format::skip::SKIPPED_REPLY;
use crate::format::versions::Versions;
use crate::service::context::Context;
use crate::service::detached::{MakeScratch, Place};
use crate::service::machine::{Capture, Describer, Machine, StateCheck, Validator, WorkingCopy};
use crate::service::{Erased, Model};

/// The store commits and syncs after this many calls, or after commands of this size. That bounds its memory and its own log.
const CALLS_MAX: usize = 4096;
const COMMAND_BYTES_MAX: usize = 4 << 20;

/// See the module.
pub(crate) struct RehearsedStore {
    live: Arc<LiveStore>,
    store: RefCell<DetachedStore>,
    newest_version: u32,
    origin: ClusterId,
    token: Token,
    library: u32,
    /// What the store has applied. Version 0 means that it is not open yet.
    head: Head,
    /// The log index of the last record that was passed in. A store that was restored from a snapshot may be ahead of it.
    index: u64,
    calls: usize,
    command_bytes: usize,
}

/// Turns a failure into a panic, which the interpreter catches.
fn or_stop<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|text| resume_unwind(Box::new(text)))
}

impl RehearsedStore {
    /// Gives a service on disk a temporary store. Returns any other service as it is.
    pub(crate) fn around(
        service: Erased,
        origin: ClusterId,
        scratch: MakeScratch,
        failure: StoreFailure,
    ) -> Erased {
        let Some(live) = service.0.store().cloned() else { return service };
        Erased(Box::new(RehearsedStore {
            store: RefCell::new(DetachedStore::new(live.clone(), scratch, failure)),
            live,
            newest_version: service.0.version(),
            origin,
            token: Token::default(),
            library: 0,
            head: Head::default(),
            index: 0,
            calls: 0,
            command_bytes: 0,
        }))
    }

    pub(crate) fn of(machine: &dyn Machine) -> Option<&RehearsedStore> {
        machine.state()?.downcast_ref()
    }

    /// The log index of the last record that the store has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.head.last.index
    }

    pub(crate) fn folder(&self) -> PathBuf {
        self.store.borrow().folder()
    }

    fn seed(&self) -> ClusterId {
        self.token.seed(self.origin, self.library)
    }

    /// Moves on to the record of `context`. Returns `false` if the restored store has its effect already.
    fn enter(&mut self, context: &Context) -> bool {
        self.index = context.index();
        let is_new = self.index > self.head.last.index;
        if is_new {
            self.head.last = Stamp::of(context);
        }
        is_new
    }

    fn call(&mut self, context: &Context, command: Option<&[u8]>, replies: &mut BytesMut) {
        if !self.enter(context) {
            return;
        }
        or_stop(self.store.get_mut().apply(context, command, replies));
        self.calls += 1;
        self.command_bytes += command.map_or(0, <[u8]>::len);
        if self.calls >= CALLS_MAX || self.command_bytes >= COMMAND_BYTES_MAX {
            self.sync();
        }
    }

    fn sync(&mut self) {
        (self.calls, self.command_bytes) = (0, 0);
        or_stop(self.store.get_mut().sync());
    }

    fn migrate(&mut self, origin: ClusterId, versions: Versions) {
        let Stamp { index, term, time } = self.head.last;
        let place = Place { origin, index, term, time_ns: time, versions, ..Place::default() };
        or_stop(self.store.get_mut().migrate(place, self.head.version));
        self.head.version = versions.service;
    }
}

impl Machine for RehearsedStore {
    fn model(&self) -> Model {
        Model::StateMachine
    }

    fn version(&self) -> u32 {
        self.newest_version
    }

    fn support(&mut self, newest: u32) {
        self.newest_version = newest;
    }

    fn validator(&self) -> Validator {
        self.live.service.validator
    }

    fn describer(&self) -> Describer {
        self.live.service.describer
    }

    fn state(&self) -> Option<&dyn Any> {
        Some(self)
    }

    fn apply(
        &mut self,
        context: &Context,
        _: u32,
        payload: &[u8],
        replies: &mut BytesMut,
    ) -> Result<(), CodecError> {
        self.call(context, Some(payload), replies);
        Ok(())
    }

    fn wake(&mut self, context: &Context) {
        self.call(context, None, &mut BytesMut::new());
    }

    fn skip(&mut self, context: &Context, replies: &mut BytesMut) {
        self.enter(context);
        push_reply(replies, Err(SKIPPED_REPLY));
    }

    fn next_wake(&self, _: u32) -> Option<u64> {
        if self.index < self.head.last.index {
            return Some(0);
        }
        or_stop(self.store.borrow_mut().next_wake(&self.head.context(self.seed())))
    }

    fn follow_library(&mut self, library: u32) {
        self.library = library;
    }

    fn follow_token(&mut self, token: Token) {
        self.token = token;
    }

    fn commit(&mut self, version: u32) {
        if self.head.version == 0 {
            // As on a node, the first migration comes before the first entry, so the oldest rules hold.
            or_stop(self.store.get_mut().open(None));
            self.migrate(self.origin, Versions::default());
        }
        self.sync();
        if self.head.version < version {
            self.migrate(self.seed(), Versions { library: self.library, service: version });
        }
    }

    fn restore(&mut self, _: u32, input: &mut dyn Read) -> io::Result<()> {
        let checkpoint = self.live.read_checkpoint(input)?;
        if !checkpoint.has_image {
            return Err(io::Error::other("it has no data: use a file of `lovebird export`"));
        }
        self.store.get_mut().open(Some(input)).map_err(io::Error::other)?;
        self.index = checkpoint.index;
        self.head = checkpoint.head;
        Ok(())
    }

    /// The files of equal stores differ, so a rehearsal compares their text.
    fn capture(&self, version: u32) -> Result<Capture, String> {
        self.capture_text(version)
    }

    fn capture_text(&self, _: u32) -> Result<Capture, String> {
        self.store.borrow().capture_text()
    }

    fn state_check(&self) -> StateCheck {
        |_, _| Ok(0)
    }

    fn query(&self, _: &Context, _: &[u8], _: &mut BytesMut) -> Result<(), String> {
        Err(NO_PAST.to_owned())
    }

    fn copy(&self, _: u32) -> Box<dyn Any> {
        resume_unwind(Box::new(NO_PAST))
    }

    fn adopt(&mut self, _: u32, _: Box<dyn Any>) {
        resume_unwind(Box::new(NO_PAST))
    }

    fn working_copy(&self) -> Option<Box<dyn WorkingCopy>> {
        None
    }
}
