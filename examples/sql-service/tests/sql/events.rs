//! Events are undone together with their writes.

use lovebird::Context;
use lovebird::store::Result;

use crate::replicas::{Replica, context};

fn events_with(context: &Context) -> Vec<u32> {
    let replica = Replica::new();
    let db = replica.begin(context);
    let emit = |number: u32| -> Result<()> {
        context.emit(&number);
        Ok(())
    };
    let refusal = || -> Result<()> { Err("sold out".into()) };
    emit(1).unwrap();
    let outer = db.atomically(|| {
        emit(2)?;
        db.atomically(|| emit(3).and(refusal())).unwrap_err();
        emit(4)
    });
    outer.unwrap();
    db.atomically(|| db.atomically(|| emit(5)).and(refusal())).unwrap_err();
    emit(6).unwrap();
    context.take_events().unwrap()
}

#[test]
fn a_closure_that_fails_loses_its_events_and_those_of_its_inner_closures() {
    assert_eq!(events_with(&context(2)), [1, 2, 4, 6]);
}

#[test]
fn an_old_log_replays_with_its_old_events() {
    assert_eq!(events_with(&context(2).with_library_version(5)), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn a_statement_that_fails_after_it_has_returned_rows_loses_their_events() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t (id PRIMARY KEY, parent REFERENCES t DEFERRABLE INITIALLY DEFERRED)");
    let context = context(2);
    let db = replica.begin(&context);
    let mut insert = db.prepare("INSERT INTO t VALUES (?, ?) RETURNING id").unwrap();
    let succeeded = [[1, 1], [2, 9]]
        .map(|row| insert.for_each(row, |row| row.get(0).map(|id: u32| context.emit(&id))).is_ok());
    assert_eq!(succeeded, [true, false]);
    assert_eq!(context.take_events::<u32>().unwrap(), [1]);
}
