//! Replaces the SQL functions that read the clock, draw random numbers or remember earlier calls.
//!
//! A date function puts the log's time in the place of `'now'`, and then calls SQLite's original on a second connection.

use std::cell::RefCell;
use std::sync::Arc;

use rusqlite::functions::{Context, FunctionFlags};
use rusqlite::limits::Limit;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, Result, ffi, params_from_iter};

use super::MAX_VALUE_BYTES;
use super::hooks::{Activity, Shared};
use super::parameter::Parameter;
use crate::failure::{error, refusal};

pub(super) const DATE_FUNCTIONS: [&str; 7] =
    ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];

/// A date function takes about as long as this many steps.
const DATE_STEPS: u64 = 50;

/// A new blob costs a step for this many bytes. So a loop that makes blobs meets its limit before it fills the disk.
const BLOB_BYTES_PER_STEP: u64 = 4;

pub(super) fn install(raw: &Connection, shared: &Arc<Shared>) -> Result<()> {
    type Function = Box<dyn Fn(&Shared, &Context<'_>) -> Result<Value> + Send>;
    let varying = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    let pure = varying | FunctionFlags::SQLITE_DETERMINISTIC;
    let add = |name: &str, arguments: i32, flags: FunctionFlags, function: Function| {
        let shared = shared.clone();
        // rusqlite drops the code of a function's error, so a failure must be noticed here.
        raw.create_scalar_function(name, arguments, flags, move |context| {
            function(&shared, context).inspect_err(|error| shared.notice(error))
        })
    };
    add("changes", 0, varying, Box::new(|shared, _| Ok(shared.call().changes.cast_signed().into())))?;
    add(
        "total_changes",
        0,
        varying,
        Box::new(|shared, _| Ok(shared.call().total_changes.cast_signed().into())),
    )?;
    add("random", 0, varying, Box::new(|shared, _| random(shared)))?;
    add("randomblob", 1, varying, Box::new(random_blob))?;
    add("zeroblob", 1, pure, Box::new(|shared, context| Ok(zeros(shared, context, 0)?.into())))?;
    // The bundled SQLite has no mathematical functions. These are exact on each system. `varying` keeps them out of indexes and
    // generated columns, so that a plain connection can check the file.
    for (name, round) in [
        ("floor", f64::floor as fn(f64) -> f64),
        ("ceil", f64::ceil),
        ("ceiling", f64::ceil),
        ("trunc", f64::trunc),
    ] {
        add(
            name,
            1,
            varying,
            Box::new(move |_, context| {
                Ok(match numeric(context.get_raw(0))? {
                    Value::Real(number) => round(number).into(),
                    other => other,
                })
            }),
        )?;
    }
    add("sqrt", 1, varying, Box::new(|_, context| Ok(real(context, 0)?.sqrt().into())))?;
    add("mod", 2, varying, Box::new(|_, context| Ok((real(context, 0)? % real(context, 1)?).into())))?;
    add("pi", 0, varying, Box::new(|_, _| Ok(std::f64::consts::PI.into())))?;
    for (name, format) in [("current_date", "%F"), ("current_time", "%T"), ("current_timestamp", "%F %T")] {
        add(name, 0, varying, Box::new(move |shared, _| now(shared, format)))?;
    }
    for (number, name) in DATE_FUNCTIONS.into_iter().enumerate() {
        let arguments = if name == "timediff" { 2 } else { -1 };
        add(name, arguments, pure, Box::new(move |shared, context| date(shared, number, context)))?;
    }
    Ok(())
}

/// Evaluates `sql` with SQLite's own functions. Each `?` stands for the list of all `arguments`.
pub(super) fn original(sql: &str, arguments: &[ValueRef<'_>]) -> Result<Value> {
    thread_local!(static PLAIN: RefCell<Option<Connection>> = const { RefCell::new(None) });
    let (placeholders, values): (Vec<String>, Vec<Value>) = (1..)
        .zip(arguments)
        .map(|(number, argument)| Parameter::new(number, *argument))
        .map(|parameter| (parameter.placeholder, parameter.value))
        .unzip();
    let sql = sql.replace('?', &placeholders.join(","));
    PLAIN.with_borrow_mut(|plain| {
        let plain = match plain {
            Some(plain) => plain,
            None => plain.insert(Connection::open_in_memory()?),
        };
        plain.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
        plain.prepare_cached(&sql)?.query_row(params_from_iter(values), |row| row.get(0))
    })
}

/// A number, or `NULL` if the value does not look like one.
fn numeric(value: ValueRef<'_>) -> Result<Value> {
    match value {
        ValueRef::Integer(number) => Ok(number.into()),
        ValueRef::Real(number) => Ok(number.into()),
        other => original("SELECT iif(CAST(? AS NUMERIC) = ?, ? + 0, NULL)", &[other]),
    }
}

fn real(context: &Context<'_>, index: usize) -> Result<f64> {
    Ok(match numeric(context.get_raw(index))? {
        Value::Integer(number) => number as f64,
        Value::Real(number) => number,
        // SQLite turns this result into `NULL`.
        _ => f64::NAN,
    })
}

fn fill_randomly(shared: &Shared, bytes: &mut [u8]) -> Result<()> {
    let mut call = shared.call();
    let random =
        call.random.as_mut().ok_or_else(|| refusal("only a call of the service has random numbers"))?;
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.next_u64().to_le_bytes()[..chunk.len()]);
    }
    Ok(())
}

fn random(shared: &Shared) -> Result<Value> {
    let mut bytes = [0; 8];
    fill_randomly(shared, &mut bytes)?;
    // `abs(random())` must not overflow.
    Ok(i64::from_le_bytes(bytes).max(-i64::MAX).into())
}

fn random_blob(shared: &Shared, context: &Context<'_>) -> Result<Value> {
    let mut blob = zeros(shared, context, 1)?;
    fill_randomly(shared, &mut blob)?;
    Ok(blob.into())
}

fn zeros(shared: &Shared, context: &Context<'_>, min_bytes: i64) -> Result<Vec<u8>> {
    let length = match context.get_raw(0) {
        ValueRef::Integer(length) => length,
        other => ValueRef::from(&original("SELECT CAST(? AS INTEGER)", &[other])?).as_i64().unwrap_or(0),
    };
    if length > MAX_VALUE_BYTES.into() {
        return Err(error(ffi::SQLITE_TOOBIG, "string or blob too big"));
    }
    let length = length.max(min_bytes).cast_unsigned();
    shared.call().spend(length / BLOB_BYTES_PER_STEP)?;
    Ok(vec![0; length as usize])
}

fn now(shared: &Shared, format: &str) -> Result<Value> {
    shared.call().spend(DATE_STEPS)?;
    let seconds = shared.call().unix_time.as_millis() as f64 / 1000.0;
    original("SELECT strftime(?, 'unixepoch')", &[format.into(), ValueRef::Real(seconds)])
}

/// SQLite reads a blob as text here, and stops at a NUL.
fn spells(value: ValueRef<'_>, words: &[&str]) -> bool {
    let (ValueRef::Text(bytes) | ValueRef::Blob(bytes)) = value else { return false };
    let text = bytes.split(|&byte| byte == 0).next().unwrap_or_default();
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}

fn date(shared: &Shared, number: usize, context: &Context<'_>) -> Result<Value> {
    shared.call().spend(DATE_STEPS)?;
    let name = DATE_FUNCTIONS[number];
    let mut arguments: Vec<_> = (0..context.len()).map(|index| context.get_raw(index)).collect();
    let times = match name {
        "strftime" if arguments.is_empty() => return Ok(Value::Null),
        "strftime" => 1..2,
        "timediff" => 0..2,
        _ => 0..1,
    };
    if arguments.len() == times.start {
        arguments.push("now".into());
    }
    if arguments[times.end..].iter().any(|&modifier| spells(modifier, &["localtime", "utc"])) {
        return Err(refusal(
            "'localtime' and 'utc' depend on a replica's time zone: give an offset, such as '+02:00'",
        ));
    }
    let is_now = |time: &ValueRef<'_>| spells(*time, &["now", "subsec", "subsecond"]);
    let log_time;
    if arguments[times.clone()].iter().any(is_now) {
        if !matches!(shared.call().activity, Activity::Running { stored_dates, .. } if stored_dates & (1 << number) == 0)
        {
            return Err(refusal(format!(
                "{name}() cannot take 'now' here, because an index, a CHECK or a generated column uses it: pass CURRENT_TIMESTAMP"
            )));
        }
        if name != "timediff" && !spells(arguments[times.start], &["now"]) {
            arguments.push("subsec".into());
        }
        log_time = now(shared, "%F %H:%M:%f")?;
        arguments[times].iter_mut().filter(|time| is_now(time)).for_each(|time| *time = (&log_time).into());
    }
    original(&format!("SELECT {name}(?)"), &arguments)
}
