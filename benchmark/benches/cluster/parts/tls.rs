//! The cost of TLS: two clusters take turns, one with TLS on all connections and one without.

use std::path::Path;

use super::goals::at_least;
use super::writes::{rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::{Lovebird, Settings};

const CALLERS: usize = 256;

/// With TLS, the rate must be at least this ratio times the rate without it.
const GOAL: f64 = 0.85;

pub(crate) async fn measure(dir: &Path, scale: &Scale) -> Outcome<Part> {
    let plain = Lovebird::start(&dir.join("without"), Settings::default()).await?;
    let encrypted =
        Lovebird::start(&dir.join("with"), Settings { uses_tls: true, ..Settings::default() }).await?;
    let subjects: [&dyn Subject; 2] = [&RunningSystem::new(plain, dir), &RunningSystem::new(encrypted, dir)];
    let callers = CALLERS.min(scale.peak_callers);
    let mut part = Part::default();
    for (clients, kind) in [(Clients::Shared, "one client"), (Clients::Each, "a connection each")] {
        let rows = rows(&subjects, clients, Mix::writes(100), &[callers], scale).await?;
        let title = format!("writes with TLS, {callers} callers, {kind}");
        if let (Some(with), Some(without)) =
            (rate(&rows, "lovebird-tls", callers), rate(&rows, "lovebird", callers))
        {
            part.goals.push(at_least(&title, "the rate without TLS", GOAL, with, without));
        }
        part.tables.push(table(format!("{title}, {} rounds", scale.rounds), &rows));
    }
    Ok(part)
}
