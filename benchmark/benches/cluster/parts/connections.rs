//! Writes by clients with their own connections.

use std::path::Path;
use std::process::Command;

use super::goals::at_least;
use super::writes::{rate, rows, table};
use crate::load::Mix;
use crate::parts::Part;
use crate::scale::Scale;
use crate::subject::{Clients, RunningSystem, Subject};
use crate::system::Outcome;
use crate::systems::server::{NAME, Servers};

/// Each goal names another system and a ratio. Our rate must be at least this ratio times the rate of that system.
const GOALS: [(&str, f64); 1] = [("probe", 0.9)];

/// Measures writes of 100 bytes by clients with their own connections. With `http_dir`, three HTTP servers take part.
pub(crate) async fn measure(
    subjects: &[&dyn Subject],
    http_dir: Option<&Path>,
    scale: &Scale,
) -> Outcome<Part> {
    let mut subjects: Vec<&dyn Subject> = subjects.to_vec();
    let http;
    if let Some(dir) = http_dir {
        let flag = format!("--http-connections={}", 2 * scale.connections.iter().max().unwrap_or(&1));
        let servers = Servers::start(dir, NAME, |program| Command::new(program), &[&flag]).await?;
        http = RunningSystem::new(servers, dir);
        subjects.insert(subjects.len().min(1), &http);
    }
    let rows = rows(&subjects, Clients::Each, Mix::writes(100), &scale.connections, scale).await?;
    let mut goals = Vec::new();
    for (other, ratio) in GOALS {
        if let (Some(ours), Some(theirs)) = (rate(&rows, "lovebird", 256), rate(&rows, other, 256)) {
            goals.push(at_least("writes, 256 clients with a connection each", other, ratio, ours, theirs));
        }
    }
    let title = format!("writes: 100 bytes, a connection each, {} rounds", scale.rounds);
    Ok(Part { tables: vec![table(title, &rows)], goals })
}
