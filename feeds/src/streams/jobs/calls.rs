//! Decides which calls of the user's code a record of a job causes. The state may be in memory or on disk.

use std::time::Duration;

use lovebird_core::service::context::Context;
use lovebird_core::service::detached::is_under_test;

use super::machine::{Answer, Command, Packed, Query};
use super::progress::Progress;

/// Maximum number of wakes after one record. Only a `wake` that never removes its timer should reach it.
const WAKES_MAX: usize = 1 << 20;

/// In a test, a timer that is still set after this many wakes counts as a mistake.
const FUTILE_WAKES_MAX: usize = 10_000;

/// The user's state machine, with its state.
pub(super) trait UserCode {
    type Input;
    type Error;

    fn apply(&mut self, context: &Context, input: Self::Input) -> Result<(), Self::Error>;
    fn next_timer(&self, context: &Context) -> Result<Option<u64>, Self::Error>;
    fn wake(&mut self, context: &Context) -> Result<(), Self::Error>;
}

pub(super) fn apply<U: UserCode>(
    progress: &mut Progress,
    code: &mut U,
    context: &Context,
    command: Command<Packed<U::Input>>,
) -> Result<Answer<()>, U::Error> {
    match command {
        Command::Deliver { span, inputs, .. } => {
            if let Some(new) = progress.admit(&span) {
                let mut context = gated(progress, context);
                for (_, watermark, Packed(input)) in
                    inputs.into_iter().filter(|(index, ..)| new.contains(index))
                {
                    begin_call(progress, &mut context, watermark);
                    code.apply(&context, input)?;
                }
            }
            run_timers(progress, code, context)?;
            Ok(Answer::Receipt(progress.receipt(&span.lane, &span.needs, code.next_timer(context)?)))
        }
        Command::Order(order) => {
            progress.obey(order);
            run_timers(progress, code, context)?;
            Ok(Answer::Progress(progress.clone()))
        }
    }
}

/// `ask` passes a query to the user's code.
pub(super) fn answer<Q, A, E>(
    progress: &Progress,
    context: &Context,
    query: Query<Q>,
    next_timer: impl FnOnce() -> Option<u64>,
    ask: impl FnOnce(&Context, Q) -> Result<A, E>,
) -> Result<Answer<A>, E> {
    Ok(match query {
        Query::IfLive(_) if !progress.is_live => Answer::NotLive,
        Query::IfLive(query) | Query::Always(query) => {
            let mut context = context.clone();
            context.move_to(progress.calls, Duration::from_nanos(progress.watermark));
            Answer::Value(ask(&context, query)?)
        }
        Query::Progress => Answer::Progress(progress.clone()),
        Query::Receipt(lane, needs) => Answer::Receipt(progress.receipt(&lane, &needs, next_timer())),
    })
}

/// The context for the user's code. Only the live version emits.
fn gated(progress: &Progress, context: &Context) -> Context {
    if progress.is_live { context.clone() } else { context.clone().without_events() }
}

fn begin_call(progress: &mut Progress, context: &mut Context, watermark: u64) {
    progress.calls += 1;
    context.move_to(progress.calls, Duration::from_nanos(watermark.max(progress.watermark)));
}

fn run_timers<U: UserCode>(progress: &mut Progress, code: &mut U, context: &Context) -> Result<(), U::Error> {
    progress.advance_watermark();
    let mut context = gated(progress, context);
    let mut last_due = None;
    let mut futile_wakes = 0;
    for _ in 0..WAKES_MAX {
        let due = if progress.turn == 0 { None } else { code.next_timer(&context)? };
        if due.is_none_or(|due| due > progress.watermark) {
            break;
        }
        futile_wakes = if due == last_due { futile_wakes + 1 } else { 0 };
        last_due = due;
        assert!(
            futile_wakes < FUTILE_WAKES_MAX || !is_under_test(),
            "a timer of the job spins: `wake` must remove or move each timer that is due at `Context::time`"
        );
        begin_call(progress, &mut context, 0);
        code.wake(&context)?;
    }
    Ok(())
}
