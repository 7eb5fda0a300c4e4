//! Sets up the server's log.

use std::io::Write;

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

use super::variables::within_quotes;

/// Logs to the standard error, at this level or as `RUST_LOG` says. The lines of openraft appear only at the level `debug`.
pub(super) fn start_logging(level: Level) {
    let mut filter = asked_filter().unwrap_or_else(|| Targets::new().with_default(level));
    if !filter.would_enable("openraft", &Level::DEBUG) {
        filter = filter.with_target("openraft", LevelFilter::OFF);
    }
    let output = tracing_subscriber::fmt::layer().with_span_events(FmtSpan::CLOSE).with_target(false);
    // An error means that the program has its own subscriber.
    let _ = tracing_subscriber::registry()
        .with(output.with_writer(|| super::output::Log))
        .with(filter)
        .try_init();
}

/// Writes its warnings past the filter, which may hide them.
fn asked_filter() -> Option<Targets> {
    let value = std::env::var("RUST_LOG").ok()?.replace(char::is_whitespace, "");
    let text = Some(within_quotes(&value).unwrap_or(&value)).filter(|text| !text.is_empty())?;
    let filter = text.parse::<Targets>().ok();
    let problem = match &filter {
        None => "is invalid, and has no effect",
        Some(filter) if filter.default_level().is_none() && !text.contains("lovebird") => {
            "hides all of Lovebird's log"
        }
        Some(_) => return filter,
    };
    let line =
        format!("WARN RUST_LOG={text} {problem}: begin it with off, error, warn, info, debug or trace\n");
    let _ = super::output::Log.write_all(line.as_bytes());
    filter
}
