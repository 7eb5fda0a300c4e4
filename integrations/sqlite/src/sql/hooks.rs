//! The callbacks through which SQLite reports on a statement, and the state that they share with the connection.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use lovebird_core::service::context::{Context, Random};
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::{Error, Result, ffi};

use super::rules::{self, Kind};
use crate::failure::{error, kind_of, refusal};
use crate::lock;
use crate::store::Guard;

/// SQLite reports its progress after this many steps of a statement. Changing it moves the point at which a limit stops a statement.
pub(super) const STEPS_PER_REPORT: u16 = 1000;

pub(super) struct Shared {
    call: Mutex<Call>,
    pub(super) guard: Arc<Guard>,
}

impl Shared {
    pub(super) fn new(guard: Arc<Guard>) -> Self {
        Shared { call: Mutex::default(), guard }
    }

    /// Keeps `error` if it is a failure.
    pub(super) fn notice(&self, error: &Error) {
        if let Some(kind) = kind_of(error) {
            self.guard.fail(kind, error);
        }
    }

    pub(super) fn call(&self) -> MutexGuard<'_, Call> {
        lock(&self.call)
    }
}

/// Whose SQL the connection works on.
#[derive(Clone, Copy, Default)]
pub(super) enum Activity {
    #[default]
    Library,
    /// These steps do not count, because another replica may have the statement in its cache.
    Compiling(Kind),
    Running {
        kind: Kind,
        /// See [`Schema::stored_dates`](super::schema::Schema::stored_dates).
        stored_dates: u8,
    },
}

/// The state of one call of the service. Nothing of it passes to the next call.
#[derive(Default)]
pub(super) struct Call {
    pub(super) unix_time: Duration,
    pub(super) random: Option<Random>,
    /// The context of a call that writes, if version 6 of the library's rules holds for it.
    pub(super) strict: Option<Context>,
    /// The number of open savepoints.
    pub(super) depth: u32,
    /// Whether all foreign keys are deferred until the outermost savepoint ends.
    pub(super) defers_all: bool,
    /// Whether the service is within `changing_schema`.
    pub(super) batches_schema: bool,
    /// Whether a change of the schema still needs its checks and its reload.
    pub(super) is_schema_unsettled: bool,
    /// The authorizer has seen a statement that drops this table.
    pub(super) dropped_table: Option<String>,
    pub(super) activity: Activity,
    pub(super) steps: u64,
    pub(super) step_limit: Option<u64>,
    pub(super) changes: u64,
    pub(super) total_changes: u64,
    pub(super) has_run_sql: bool,
    pub(super) has_largest_rowid: bool,
    /// The authorizer has seen a recursive `WITH`.
    pub(super) has_recursion: bool,
    /// The authorizer's reason. SQLite itself says only "not authorized".
    pub(super) refusal: Option<Error>,
}

impl Call {
    /// Fails if the running statement must stop.
    pub(super) fn check(&self) -> Result<()> {
        // This comes first, because all that a statement does after the largest rowid may be random.
        if self.has_largest_rowid {
            return Err(refusal(
                "this rowid is too large: after 9223372036854775807, SQLite draws rowids at random",
            ));
        }
        match self.step_limit {
            Some(limit) if self.steps > limit => Err(error(
                ffi::SQLITE_INTERRUPT,
                format!("stopped at the limit of {limit} steps: add an index, or split the work"),
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn spend(&mut self, steps: u64) -> Result<()> {
        if !matches!(self.activity, Activity::Running { .. }) {
            return Ok(());
        }
        self.steps += steps;
        self.check()
    }
}

pub(super) fn install(raw: &mut rusqlite::Connection, shared: &Arc<Shared>, is_writer: bool) -> Result<()> {
    let state = shared.clone();
    raw.authorizer(Some(move |context: AuthContext<'_>| {
        let mut call = state.call();
        let (Activity::Compiling(kind) | Activity::Running { kind, .. }) = call.activity else {
            return Authorization::Allow;
        };
        call.has_recursion |= context.action == AuthAction::Recursive;
        if let AuthAction::DropTable { table_name } = context.action {
            call.dropped_table = Some(table_name.to_owned());
        }
        rules::authorize(&context, kind, is_writer).unwrap_or_else(|refusal| {
            call.refusal.get_or_insert(refusal);
            Authorization::Deny
        })
    }))?;
    install_progress_handler(raw, shared)?;
    let state = shared.clone();
    raw.update_hook(Some(move |_: Action, _: &str, table: &str, rowid: i64| {
        // SQLite adds rows to its own tables without this hook, so those need a margin.
        if rowid == i64::MAX || rowid > i64::MAX / 2 && table.starts_with("sqlite_") {
            state.call().has_largest_rowid = true;
        }
    }))
}

pub(super) fn install_progress_handler(raw: &mut rusqlite::Connection, shared: &Arc<Shared>) -> Result<()> {
    let state = shared.clone();
    raw.progress_handler(
        STEPS_PER_REPORT.into(),
        Some(move || {
            state.guard.limits.check().is_err() || state.call().spend(STEPS_PER_REPORT.into()).is_err()
        }),
    )
}
