//! A wallet on SQLite in four groups, with transfers between them, holds that expire, an hourly job and two releases.

mod hourly;
mod ledger;
mod v1;
mod v2;
mod workload;

pub(crate) use v2::{COMMAND_UNDECLARED, FIELD_UNDECLARED, VERSION_UNDECLARED};
pub(crate) use workload::{declaring, workload};

const NAME: &str = "wallets";
const GROUPS: u32 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// The deadline of a hold comes from the system's clock.
    Clock,
    /// The ids of holds come from a counter in the service's struct.
    CounterOutsideStore,
    /// `wake` compares seconds with milliseconds.
    WakeInSeconds,
    /// A violated `CHECK` is passed on with `?`.
    ConstraintAsError,
    /// A captured hold stays in its table, and is paid back when it expires.
    CapturedHoldExpires,
    /// The link ignores a transfer that its receiver has refused.
    NoRefund,
    /// A refused transfer goes back as a transfer, which can be refused again.
    EndlessBounce,
    /// The job reports only one of the windows that have closed.
    OneStatementPerWake,
    /// The migration adds a `NOT NULL` column without a default. That works on an empty table.
    ColumnWithoutDefault,
    /// The new column is added to the first migration.
    EditedMigration,
    /// The fee of version 2 is charged in version 1, too.
    EarlyFee,
    /// An old command reads the new column before the migration.
    EarlyColumn,
}
