//! What the safe defaults cost a write, compared with release 0.2.4 and its `recommended()`.
//!
//! That release needs a build of its own. Without one, this build stands in for it, with the audit off. A replica then computes no
//! digest and writes no receipt, whereas 0.2.4 computes one digest. The strict reader of JSON has no switch, so it is timed alone.

use std::hint::black_box;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use lovebird_benchmark::{Spread, duration};

use super::pairs::{Compared, Load, table};
use crate::files;
use crate::load::Value;
use crate::parts::Part;
use crate::scale::Scale;
use crate::system::Outcome;
use crate::systems::server::{NAME, PutText, Servers, UNAUDITED};

/// With the defaults, the rate must be at least this ratio times that of the baseline.
const GOAL: f64 = 0.97;

/// Number of commands that a reader takes between two looks at the clock.
const READS_AT_ONCE: u32 = 100;

/// `older` is this program in release 0.2.4.
pub(crate) async fn measure(dir: &Path, scale: &Scale, older: Option<&Path>) -> Outcome<Part> {
    let (service, name) = match older {
        Some(_) => (NAME, "0.2.4, recommended"),
        None => (UNAUDITED, "this build, recommended, audit off"),
    };
    let dirs = ["baseline", "defaults"].map(|name| dir.join(name));
    let mut rows = Vec::new();
    for load in [Load::Commands(1), Load::Commands(scale.http_callers), Load::Batches(scale.batch_callers)] {
        let (baseline, defaults) = tokio::try_join!(
            Servers::start(&dirs[0], service, |own| Command::new(older.unwrap_or(own)), &["--recommended"]),
            Servers::start(&dirs[1], NAME, |own| Command::new(own), &[])
        )?;
        rows.push(Compared::measure(load.to_string(), [baseline, defaults], load, dir, scale).await?);
        files::remove(dir)?;
    }

    let title = format!("the cost of the defaults: writes of 100 bytes over HTTP, {} rounds", scale.rounds);
    let mut table = table(title, [name, "the defaults"], &rows);
    if older.is_none() {
        let [strict, plain] = reading_seconds(scale)?;
        let best_rate = rows.iter().map(|row| row.medians()[1]).fold(0.0, f64::max);
        table.note(format!(
            "Both columns are from this build, and neither is release 0.2.4. Both have the strict reader of JSON, which takes {} for a \
             command where serde_json takes {}. At the highest rate in the table, the difference needs {:.1}% of one core.",
            duration(Duration::from_secs_f64(strict)),
            duration(Duration::from_secs_f64(plain)),
            (strict - plain) * best_rate * 100.0
        ));
    }
    let goals = rows.iter().map(|row| row.goal(name, GOAL)).collect();
    Ok(Part { tables: vec![table], goals })
}

/// The median times in which the strict reader and serde_json read a command.
fn reading_seconds(scale: &Scale) -> Outcome<[f64; 2]> {
    let text = BASE64_STANDARD.encode(Value(1).bytes(0, 100));
    let json = serde_json::to_vec(&PutText { key: 4_096, text })?;
    let mut strict = Vec::new();
    let mut plain = Vec::new();
    for _ in 0..scale.rounds {
        strict.push(seconds_for_each(scale.warm_up, || {
            lovebird_input::json::from_slice(black_box(json.as_slice())).ok()
        })?);
        plain.push(seconds_for_each(scale.warm_up, || {
            serde_json::from_slice(black_box(json.as_slice())).ok()
        })?);
    }
    Ok([Spread::of(&strict).median, Spread::of(&plain).median])
}

fn seconds_for_each(time: Duration, read: impl Fn() -> Option<PutText>) -> Outcome<f64> {
    let begun = Instant::now();
    let mut reads = 0;
    while reads == 0 || begun.elapsed() < time {
        for _ in 0..READS_AT_ONCE {
            black_box(read()).ok_or("a reader refuses a valid command")?;
        }
        reads += READS_AT_ONCE;
    }
    Ok(begun.elapsed().as_secs_f64() / f64::from(reads))
}
