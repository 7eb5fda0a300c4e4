//! The counts that a node takes of itself.
//!
//! Each line on standard input switches the counting on or off, and names the file for the answer. The answer to "on" has no counts.

use std::fs;
use std::time::Duration;

use lovebird_core::ports::runtime::trace::{self, Point};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{Count, Counts};
use crate::system::Outcome;

/// The trace keeps only its newest 65,536 marks, so the node empties it this often.
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);

/// Answers the meter until standard input ends. That happens when the parent process dies.
pub(crate) async fn count_until_input_ends() -> Outcome<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(file) = lines.next_line().await? {
        let mut counts = Counts::new();
        answer(&file, &counts)?;
        let before = totals();
        let line = loop {
            trace::start();
            let line = tokio::time::timeout(DRAIN_INTERVAL, lines.next_line()).await;
            drain_trace(&mut counts);
            if let Ok(line) = line {
                break line?;
            }
        };
        let Some(file) = line else { break };
        counts.extend(totals().into_iter().map(|(count, total)| (count, total - before[&count])));
        answer(&file, &counts)?;
    }
    Ok(())
}

/// Counts since the start of the process. Unlike `/proc`, the clock has the CPU time to the nanosecond.
fn totals() -> Counts {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    Counts::from([(Count::CpuUs, cpu.tv_sec as f64 * 1e6 + cpu.tv_nsec as f64 / 1e3)])
}

fn drain_trace(counts: &mut Counts) {
    let (marks, polls) = trace::stop();
    let passed = |points: &[Point]| marks.iter().filter(|mark| points.contains(&mark.point)).count() as f64;
    *counts.entry(Count::Polls).or_default() += polls as f64;
    *counts.entry(Count::Rounds).or_default() += passed(&[Point::Proposed]);
    *counts.entry(Count::Messages).or_default() +=
        passed(&[Point::AppendSent, Point::AcknowledgementSent, Point::ReplySent]);
}

/// The file appears only when it is whole.
fn answer(file: &str, counts: &Counts) -> Outcome<()> {
    let partial = format!("{file}.partial");
    fs::write(&partial, serde_json::to_vec(counts)?)?;
    Ok(fs::rename(partial, file)?)
}
