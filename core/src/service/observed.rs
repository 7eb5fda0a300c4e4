//! Lets the simulator watch a service that runs as it is shipped.
//!
//! The decorator sits between the replica and the erased service. So the log, the snapshots and the feeds hold the
//! user's own types, and any kind of service can be watched.

use std::any::Any;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::context::Context;
use super::detached::{Content, Outputs, StateOutline};
use super::machine::{Capture, Describer, Machine, StateCheck, Validator, WorkingCopy};
use super::on_disk::live::LiveStore;
use super::outline::{Outline, recording_events, recording_parts};
use super::{Erased, Model};
use crate::format::codec::CodecError;
use crate::format::fence::Token;
use crate::format::reply::{Reply, replies};
use crate::format::skip::FailureKind;

/// The encoded command that a primary has made of a request.
pub type Executed = Result<Vec<u8>, CodecError>;

/// Is told what one replica does.
pub trait Observer: Send + Sync {
    /// The service is about to get a record. If it panics, no output follows.
    fn on_record(&self, context: &Context, content: Content);

    /// Whether the command or the timer fails now, although the service has applied it. The replica must then undo its changes.
    fn fails(&self, context: &Context) -> bool;

    /// The service has applied the record. Events that a store only repeats have no outlines.
    fn on_output(&self, context: &Context, outputs: Outputs);

    /// The state after this record can be read. A store offers it only after a commit.
    fn on_state(&self, context: &Context, read: &dyn Fn() -> Option<StateOutline>);

    /// Whether a store should commit after this record, so that it can offer its state.
    fn wants_state(&self, _index: u64) -> bool {
        false
    }

    /// This version of the service is in force. A store has not migrated yet.
    fn on_version(&self, version: u32);

    /// The replica continues from a snapshot.
    fn on_restore(&self);

    /// The service is about to get a query.
    fn on_query(&self, context: &Context, query: &[u8]);

    /// Runs `execute`, in which a primary executes this request.
    fn on_request(
        &self,
        context: &Context,
        request: &[u8],
        execute: &mut dyn FnMut() -> Executed,
    ) -> Executed;

    /// Whether the replica learns of a timer at this log time. Periodic timers must end before a log can.
    fn allows_timer(&self, due: u64) -> bool;
}

impl Erased {
    /// Returns the same service, which tells `observer` what it does.
    pub fn observed(self, observer: Arc<dyn Observer>) -> Erased {
        // The queries of a store go to its views, and not through the state machine.
        if let Some(store) = self.0.store() {
            store.observer.get_or_init(|| observer.clone());
        }
        Erased(Box::new(Observed { machine: self.0, observer, uncommitted: None, has_failed: false }))
    }
}

struct Observed {
    machine: Box<dyn Machine>,
    observer: Arc<dyn Observer>,
    /// The last record in a store's open transaction.
    uncommitted: Option<Context>,
    /// Whether the observer has made the last command fail.
    has_failed: bool,
}

impl Observed {
    fn report_output(&mut self, context: &Context, reply: &[u8], emitted: &[(Vec<u8>, Outline)]) {
        let mut events = Bytes::new();
        context.with_events(|batch| events = Bytes::copy_from_slice(batch));
        // A store may have rolled some of the emitted events back.
        let mut emitted = emitted.iter();
        let outlines = replies(events.clone()).filter_map(|event| {
            let Reply::Reply(kept) = event else { return None };
            emitted.find(|(bytes, _)| *bytes == kept).map(|(_, outline)| outline.clone())
        });
        let outputs = Outputs { reply: Bytes::copy_from_slice(reply), outlines: outlines.collect(), events };
        self.observer.on_output(context, outputs);
        match self.machine.store() {
            Some(_) => self.uncommitted = Some(context.clone()),
            None => self.offer_state(context),
        }
    }

    fn offer_state(&self, context: &Context) {
        self.observer.on_state(context, &|| {
            let write = self.machine.capture(context.version()).ok()?;
            let mut rest = Vec::new();
            let (written, parts) = recording_parts(|| write(&mut rest));
            written.ok().map(|_| StateOutline { parts, rest })
        });
    }
}

impl Machine for Observed {
    fn apply(
        &mut self,
        context: &Context,
        library: u32,
        payload: &[u8],
        replies: &mut BytesMut,
    ) -> Result<(), CodecError> {
        let start = replies.len();
        self.has_failed = false;
        self.observer.on_record(context, Content::Command(Bytes::copy_from_slice(payload)));
        let (applied, emitted) = recording_events(|| self.machine.apply(context, library, payload, replies));
        applied?;
        // A store does not call the service for a record that it has already.
        let is_repeated =
            self.machine.store().is_some_and(|store| context.index() <= store.head().last.index);
        self.has_failed = !is_repeated && self.observer.fails(context);
        if self.has_failed {
            resume_unwind(Box::new("the simulator makes this command fail".to_owned()));
        }
        self.report_output(context, &replies[start..], &emitted);
        Ok(())
    }

    fn wake(&mut self, context: &Context) {
        self.has_failed = false;
        self.observer.on_record(context, Content::Wake);
        let ((), emitted) = recording_events(|| self.machine.wake(context));
        self.has_failed = context.has_claimed_timer() && self.observer.fails(context);
        if self.has_failed {
            resume_unwind(Box::new("the simulator makes this timer fail".to_owned()));
        }
        self.report_output(context, &[], &emitted);
    }

    fn skip(&mut self, context: &Context, replies: &mut BytesMut) {
        self.observer.on_record(context, Content::Skipped);
        self.machine.skip(context, replies);
    }

    fn next_wake(&self, version: u32) -> Option<u64> {
        self.observer.on_version(version);
        self.machine.next_wake(version).filter(|due| self.observer.allows_timer(*due))
    }

    fn commit(&mut self, version: u32) {
        self.observer.on_version(version);
        self.machine.commit(version);
        if let Some(context) = self.uncommitted.take() {
            self.offer_state(&context);
        }
    }

    fn postpone_commit(&mut self, version: u32) -> bool {
        !self.uncommitted.as_ref().is_some_and(|last| self.observer.wants_state(last.index()))
            && self.machine.postpone_commit(version)
    }

    fn remove_purged_outputs(&mut self, version: u32) {
        self.machine.remove_purged_outputs(version);
    }

    fn roll_back(&mut self, last: u64) {
        self.uncommitted.take_if(|context| context.index() > last);
        self.machine.roll_back(last);
    }

    fn query(&self, context: &Context, query: &[u8], answers: &mut BytesMut) -> Result<(), String> {
        self.observer.on_query(context, query);
        self.machine.query(context, query, answers)
    }

    fn restore(&mut self, version: u32, input: &mut dyn Read) -> io::Result<()> {
        self.uncommitted = None;
        self.observer.on_restore();
        self.machine.restore(version, input)
    }

    fn working_copy(&self) -> Option<Box<dyn WorkingCopy>> {
        let copy = self.machine.working_copy()?;
        Some(Box::new(ObservedCopy { copy, observer: self.observer.clone() }))
    }

    fn model(&self) -> Model {
        self.machine.model()
    }

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn support(&mut self, newest: u32) {
        self.machine.support(newest);
    }

    fn validator(&self) -> Validator {
        self.machine.validator()
    }

    fn capture(&self, version: u32) -> Result<Capture, String> {
        self.machine.capture(version)
    }

    fn state_check(&self) -> StateCheck {
        self.machine.state_check()
    }

    fn capture_text(&self, version: u32) -> Result<Capture, String> {
        self.machine.capture_text(version)
    }

    fn describer(&self) -> Describer {
        self.machine.describer()
    }

    fn copy(&self, version: u32) -> Box<dyn Any> {
        self.machine.copy(version)
    }

    fn adopt(&mut self, version: u32, copy: Box<dyn Any>) {
        self.machine.adopt(version, copy);
    }

    fn state(&self) -> Option<&dyn Any> {
        self.machine.state()
    }

    fn is_topic(&self) -> bool {
        self.machine.is_topic()
    }

    fn store(&self) -> Option<&Arc<LiveStore>> {
        self.machine.store()
    }

    fn wants_commit(&self) -> bool {
        self.machine.wants_commit()
    }

    fn last_failure(&self) -> Option<FailureKind> {
        if self.has_failed { Some(FailureKind::Panic) } else { self.machine.last_failure() }
    }

    fn follow_library(&mut self, library: u32) {
        self.machine.follow_library(library);
    }

    fn follow_token(&mut self, token: Token) {
        self.machine.follow_token(token);
    }
}

struct ObservedCopy {
    copy: Box<dyn WorkingCopy>,
    observer: Arc<dyn Observer>,
}

impl WorkingCopy for ObservedCopy {
    fn execute(&mut self, context: &Context, library: u32, request: &[u8]) -> Executed {
        self.observer.on_request(context, request, &mut || self.copy.execute(context, library, request))
    }

    fn wake(&mut self, context: &Context) {
        self.copy.wake(context);
    }
}
