//! The list of cards. Each service's `Mistake` describes its mistakes.

use lovebird::check::Workload;

use crate::contacts::{Second, Skipping, Sorted, Tagged, release, upgrade};
use crate::wallet::{COMMAND_UNDECLARED, FIELD_UNDECLARED, VERSION_UNDECLARED};
use crate::{Card, billing, carts, clicks, club, points, raffle, shipping, stock, tasks, wallet};

/// The services with one mistake each.
pub fn mistakes() -> Vec<Card> {
    [
        in_wallet(),
        in_tasks(),
        in_raffle(),
        in_stock(),
        in_clicks(),
        in_carts(),
        in_contacts(),
        in_billing(),
        in_club(),
        in_shipping(),
        in_points(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// The same services without a mistake. The carts are in [`everyday_types`].
pub fn correct() -> Vec<Card> {
    vec![
        Card::new("wallet", || wallet::workload(wallet::Mistake::None)),
        Card::new("tasks", || tasks::workload(tasks::Mistake::None)),
        Card::new("raffle", || raffle::workload(raffle::Mistake::None)),
        Card::new("stock", || stock::workload(stock::Mistake::None)),
        Card::new("clicks", || clicks::workload(clicks::Mistake::None)),
        Card::new("billing", || billing::workload(billing::Mistake::None)),
        Card::new("contacts", upgrade::<Second, (), 2>),
    ]
}

/// Correct services of each kind, whose workloads ask for all incidents.
pub fn through_incidents() -> Vec<Card> {
    vec![
        Card::new("club", || club::workload(club::Mistake::None)),
        Card::new("shipping", || shipping::workload(shipping::Mistake::None)),
        Card::new("points", || points::workload(points::Mistake::None)),
        Card::new("wallet-through-incidents", || wallet::workload(wallet::Mistake::None).all_incidents()),
        Card::new("tasks-through-incidents", || tasks::workload(tasks::Mistake::None).all_incidents()),
        Card::new("raffle-through-incidents", || raffle::workload(raffle::Mistake::None).all_incidents()),
        Card::new("stock-through-incidents", || stock::workload(stock::Mistake::None).all_incidents()),
        Card::new("clicks-through-incidents", || clicks::workload(clicks::Mistake::None).all_incidents()),
        Card::new("contacts-through-incidents", || upgrade::<Second, (), 2>().all_incidents()),
        Card::new("carts-through-incidents", || carts::in_bincode(carts::Mistake::None).all_incidents()),
    ]
}

/// Correct services with hash maps, hash sets, floats, decimals and JSON values.
pub fn everyday_types() -> Vec<Card> {
    vec![
        Card::new("carts", || carts::in_bincode(carts::Mistake::None)),
        Card::new("carts-with-invoices", carts::with_invoices),
    ]
}

fn in_wallet() -> Vec<Card> {
    use wallet::Mistake;
    vec![
        Card::new("wallet-clock", || wallet::workload(Mistake::Clock))
            .says(&["not deterministic", "system's clock"]),
        Card::new("wallet-counter-outside-store", || wallet::workload(Mistake::CounterOutsideStore))
            .says(&["state outside its store"]),
        Card::new("wallet-wake-in-seconds", || wallet::workload(Mistake::WakeInSeconds))
            .says(&["A timer spins"]),
        Card::new("wallet-constraint-as-error", || wallet::workload(Mistake::ConstraintAsError))
            .says(&["CHECK constraint failed"]),
        Card::new("wallet-captured-hold-expires", || wallet::workload(Mistake::CapturedHoldExpires))
            .says(&["money has appeared or vanished"]),
        Card::new("wallet-no-refund", || wallet::workload(Mistake::NoRefund))
            .says(&["money has appeared or vanished"]),
        Card::new("wallet-endless-bounce", || wallet::workload(Mistake::EndlessBounce))
            .says(&["transfers never becomes idle"]),
        Card::new("wallet-one-statement-per-wake", || wallet::workload(Mistake::OneStatementPerWake))
            .says(&["the statements do not add up"]),
        Card::new("wallet-column-without-default", || wallet::workload(Mistake::ColumnWithoutDefault))
            .says(&["`migrate` to version 2 fails", "NOT NULL"]),
        Card::new("wallet-edited-migration", || wallet::workload(Mistake::EditedMigration)).says(&[
            "previous release",
            "`migrate`",
            "is_blocked",
        ]),
        Card::new("wallet-early-fee", || wallet::workload(Mistake::EarlyFee)).says(&[
            "previous release",
            "`Context::version`",
            "Withdraw",
        ]),
        Card::new("wallet-early-column", || wallet::workload(Mistake::EarlyColumn))
            .says(&["no such column: is_blocked", "`Context::version`"]),
        Card::new("wallet-undeclared-command", || wallet::declaring::<COMMAND_UNDECLARED>(Mistake::None))
            .says(&["`version_needed`", "Block"]),
        Card::new("wallet-undeclared-field", || wallet::declaring::<FIELD_UNDECLARED>(Mistake::None))
            .says(&["`version_needed`", "seconds"]),
        Card::new("wallet-forgotten-version", || wallet::declaring::<VERSION_UNDECLARED>(Mistake::None))
            .says(&["`VERSION` is 1"]),
    ]
}

fn in_tasks() -> Vec<Card> {
    use tasks::Mistake;
    vec![
        Card::new("tasks-hash-order", || tasks::workload(Mistake::HashOrder))
            .says(&["not deterministic", "`HashMap`"]),
        Card::new("tasks-random-id", || tasks::workload(Mistake::RandomId))
            .says(&["not deterministic", "`Context::random`"]),
        Card::new("tasks-clock-in-seconds", || tasks::workload(Mistake::ClockInSeconds)).says(&[
            "not deterministic",
            "system's clock",
            "added_second",
        ]),
        Card::new("tasks-forgotten-counter", || tasks::workload(Mistake::ForgottenCounter))
            .says(&["The snapshot forgets something", "last_id"]),
        Card::new("tasks-forgotten-index", || tasks::workload(Mistake::ForgottenIndex))
            .says(&["The snapshot forgets something", "deadlines"]),
        Card::new("tasks-merging-restore", || tasks::workload(Mistake::MergingRestore))
            .says(&["`restore` keeps a part of the old state"]),
        Card::new("tasks-stale-timer", || tasks::workload(Mistake::StaleTimer))
            .says(&["each deadline has a task", "tasks.rs:"]),
        Card::new("tasks-empty-average", || tasks::workload(Mistake::EmptyAverage))
            .says(&["divide by zero", "tasks.rs:"]),
    ]
}

fn in_raffle() -> Vec<Card> {
    use raffle::Mistake;
    vec![
        Card::new("raffle-random-in-apply", || raffle::workload(Mistake::RandomInApply))
            .says(&["not deterministic", "random numbers"]),
        Card::new("raffle-shared-clone", || raffle::workload(Mistake::SharedClone))
            .says(&["working copy shares data"]),
    ]
}

fn in_stock() -> Vec<Card> {
    use stock::Mistake;
    vec![
        Card::new("stock-half-order", || stock::workload(Mistake::HalfOrder))
            .says(&["the stock is not what was delivered", "Sell"]),
        Card::new("stock-duplicates-in-memory", || stock::workload(Mistake::DuplicatesInMemory))
            .says(&["state outside its store"]),
        Card::new("stock-missing-table", || stock::workload(Mistake::MissingTable))
            .says(&["query", "does not exist"]),
    ]
}

fn in_clicks() -> Vec<Card> {
    use clicks::Mistake;
    vec![
        Card::new("clicks-late-panic", || clicks::workload(Mistake::LatePanic))
            .says(&["clicks arrive in order", "clicks.rs:"]),
        Card::new("clicks-other-event-type", || clicks::workload(Mistake::OtherEventType))
            .says(&["counter.v1.to-counts", "decode"]),
        Card::new("clicks-forgotten-join", || clicks::workload(Mistake::ForgottenJoin))
            .says(&["The snapshot forgets something"]),
        Card::new("clicks-ignored-delete", || clicks::workload(Mistake::IgnoredDelete))
            .says(&["the join and the table disagree"]),
        Card::new("clicks-random-key", || clicks::workload(Mistake::RandomKey))
            .says(&["to-archive is not deterministic"]),
    ]
}

fn in_carts() -> Vec<Card> {
    use carts::Mistake;
    vec![
        Card::new("carts-float-sum", || carts::in_bincode(Mistake::FloatSum)).says(&[
            "not deterministic",
            "`HashMap`",
            "kilograms",
        ]),
        Card::new("carts-event-order", || carts::in_bincode(Mistake::EventOrder))
            .says(&["not deterministic", "`HashMap`"]),
    ]
}

fn in_contacts() -> Vec<Card> {
    vec![
        Card::new("contacts-skipped-field", release::<Skipping, (), 1>).says(&["skip_serializing_if"]),
        Card::new("contacts-tagged-enum", release::<Tagged, (), 1>).says(&["SelfDescribing"]),
        Card::new("contacts-sorted-variants", upgrade::<Sorted, (), 2>)
            .says(&["release cannot decode", "at the end"]),
        Card::new("contacts-new-snapshot-field", upgrade::<Second, Vec<u64>, 2>)
            .says(&["release cannot open a snapshot"]),
        Card::new("contacts-forgotten-version", upgrade::<Second, (), 1>)
            .says(&["Both releases have `VERSION` 1"]),
    ]
}

fn in_billing() -> Vec<Card> {
    use billing::Mistake;
    vec![
        Card::new("billing-no-idempotency-key", || billing::workload(Mistake::NoIdempotencyKey))
            .says(&["each order must be charged once"])
            .missed_by_the_plain_check(),
    ]
}

fn in_club() -> Vec<Card> {
    use club::Mistake;
    let cards = [
        Card::new("club-split-doubles-index", || club::workload(Mistake::SplitDoublesIndex))
            .says(&["the index does not match", "a reshape splits"]),
        Card::new("club-split-drops-index", || club::workload(Mistake::SplitDropsIndex))
            .says(&["the index does not match", "a reshape splits"]),
        Card::new("club-split-doubles-total", || club::workload(Mistake::SplitDoublesTotal))
            .says(&["each command must cost one fee", "a reshape splits"]),
        Card::new("club-shard-in-snapshot", || club::workload(Mistake::ShardInSnapshot))
            .says(&["two members have got the card", "a reshape splits"]),
        Card::new("club-total-from-log-index", || club::workload(Mistake::TotalFromLogIndex))
            .says(&["each command must cost one fee", "skips record"]),
    ];
    cards.map(Card::missed_by_the_plain_check).into()
}

fn in_points() -> Vec<Card> {
    use points::Mistake;
    let cards = [
        Card::new("points-import-drops-field", || points::workload(Mistake::ImportDropsField)).says(&[
            "A move to disk",
            "answer",
            "`import_snapshot`",
        ]),
        Card::new("points-import-drops-timers", || points::workload(Mistake::ImportDropsTimers)).says(&[
            "A move to disk",
            "next_wake",
            "`import_snapshot`",
        ]),
        Card::new("points-undoable-changes-replies", || {
            // Few runs undo a command that has taken effect. Without these incidents, more runs have a failing command.
            let others = ["restore", "reshape", "lost majority"];
            others
                .into_iter()
                .fold(points::workload(Mistake::UndoableChangesReplies), Workload::without_incident)
        })
        .says(&["skipped at a risk", "`Need::Undoable`"]),
    ];
    cards.map(Card::missed_by_the_plain_check).into()
}

fn in_shipping() -> Vec<Card> {
    use shipping::Mistake;
    vec![
        Card::new("shipping-log-index-as-key", || shipping::workload(Mistake::LogIndexAsKey))
            .says(&["each order must be shipped", "These incidents have changed the logs"])
            .missed_by_the_plain_check(),
    ]
}
