//! The state machine around the user's. It has the same messages as a [`Job`](crate::jobs::Job) in memory.

use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{CallEnd, DiskStateMachine, Error, Result, Store};
use serde::{Deserialize, Serialize};

use super::{JobStore, ReadJobEntries, WriteJobEntries};
use crate::streams::jobs::calls::{self, UserCode};
use crate::streams::jobs::late::LateCounter;
use crate::streams::jobs::machine::{JobAnswer, JobCommand, JobQuery, pack, unpack};
use crate::streams::jobs::nanos_of;
use crate::streams::jobs::progress::Progress;

const HEAD_KEY: &[u8] = b"p";

type Transaction<S> = <<S as DiskStateMachine>::Store as Store>::Transaction;

pub(in crate::streams::jobs) struct StoredJob<S> {
    pub(in crate::streams::jobs) machine: S,
    pub(in crate::streams::jobs) late: LateCounter,
}

#[derive(Default, Serialize, Deserialize)]
pub(in crate::streams::jobs) struct Head {
    pub(in crate::streams::jobs) progress: Progress,
    /// A query cannot call `next_wake`, which needs a transaction.
    next_timer: Option<u64>,
}

impl Head {
    pub(in crate::streams::jobs) fn read(store: &impl ReadJobEntries) -> Result<Head> {
        let bytes = store.job_entry(HEAD_KEY)?.ok_or("the job's code has deleted the library's entries")?;
        Ok(unpack(&bytes)?)
    }

    pub(super) fn write(&self, transaction: &impl WriteJobEntries) -> Result<()> {
        transaction.set_job_entry(HEAD_KEY, Some(&pack(self)?))
    }
}

struct InTransaction<'a, S: DiskStateMachine> {
    machine: &'a S,
    transaction: &'a mut Transaction<S>,
}

impl<S: DiskStateMachine<Store: JobStore>> InTransaction<'_, S> {
    /// Makes this a call of its own for the store. So SQL has the watermark as its time, and does not depend on the
    /// other inputs of the record.
    fn call(
        &mut self,
        context: &Context,
        work: impl FnOnce(&S, &mut Transaction<S>) -> Result<()>,
    ) -> Result<()> {
        S::Store::begin_call(self.transaction, context)?;
        work(self.machine, self.transaction)?;
        if S::Store::end_call(self.transaction)? != CallEnd::Kept {
            return Err(
                "a job must not roll its transaction back, which holds other inputs, too: use `atomically`"
                    .into(),
            );
        }
        // The node's limits must also hold for `next_wake`.
        Ok(S::Store::begin_call(self.transaction, context)?)
    }

    fn timer_at_version(&self, version: u32) -> Result<Option<u64>> {
        if version < S::TIMERS_SINCE {
            return Ok(None);
        }
        Ok(self.machine.next_wake(self.transaction)?.map(nanos_of))
    }

    fn write_head(&self, progress: Progress, version: u32) -> Result<()> {
        let head = Head { progress, next_timer: self.timer_at_version(version)? };
        head.write(self.transaction)
    }
}

impl<S: DiskStateMachine<Store: JobStore>> UserCode for InTransaction<'_, S> {
    type Input = S::Command;
    type Error = Error;

    fn apply(&mut self, context: &Context, input: S::Command) -> Result<()> {
        self.call(context, |machine, transaction| machine.apply(transaction, context, input).map(drop))
    }

    fn next_timer(&self, context: &Context) -> Result<Option<u64>> {
        self.timer_at_version(context.version())
    }

    fn wake(&mut self, context: &Context) -> Result<()> {
        self.call(context, |machine, transaction| machine.wake(transaction, context))
    }
}

impl<S: DiskStateMachine<Store: JobStore>> DiskStateMachine for StoredJob<S> {
    type Store = S::Store;
    type Command = JobCommand<S::Command>;
    type Reply = JobAnswer<()>;
    type Query = JobQuery<S::Query>;
    type Answer = JobAnswer<S::Answer>;

    const VERSION: u32 = S::VERSION;

    fn version_needed(JobCommand(command): &Self::Command) -> u32 {
        command.version()
    }

    fn migrate(&self, transaction: &mut Transaction<S>, version: u32) -> Result<()> {
        let head = if version == 1 {
            transaction.create_job_entries()?;
            Head::default()
        } else {
            Head::read(transaction)?
        };
        self.machine.migrate(transaction, version)?;
        InTransaction { machine: &self.machine, transaction }.write_head(head.progress, version)
    }

    fn apply(
        &self,
        transaction: &mut Transaction<S>,
        context: &Context,
        JobCommand(command): Self::Command,
    ) -> Result<Self::Reply> {
        let mut progress = Head::read(transaction)?.progress;
        let mut code = InTransaction { machine: &self.machine, transaction };
        let reply = self.late.during(context, || calls::apply(&mut progress, &mut code, context, command))?;
        code.write_head(progress, context.version())?;
        Ok(JobAnswer(reply))
    }

    fn query(
        &self,
        view: &<S::Store as Store>::View,
        context: &Context,
        JobQuery(query): Self::Query,
    ) -> Result<Self::Answer> {
        let Head { progress, next_timer } = Head::read(view)?;
        let ask = |context: &Context, query| self.machine.query(view, context, query);
        calls::answer(&progress, context, query, || next_timer, ask).map(JobAnswer)
    }
}
