//! Measures the log and compares it with other stores: appending, opening, replaying, reading, and appending during a snapshot.
//!
//! ```sh
//! cargo bench -p lovebird-benchmark --bench log
//! cargo bench -p lovebird-benchmark --bench log -- --smoke
//! cargo bench -p lovebird-benchmark --bench log -- --only append --rounds 11 --dir /mnt/disk
//! ```
//!
//! All stores (`stores`) keep the same payloads under the same consecutive numbers. A store acknowledges a batch only when the batch is on
//! disk; the documentation of each store says how. After the measurement, the benchmark opens the store again, and `check` compares all
//! acknowledged entries. A missing or changed entry ends the run with an error.
//!
//! For measurements in a separate process (`child`), this program starts itself again.
//!
//! # Not measured
//!
//! The benchmark does not measure several producers, larger payloads, deletion, or recovery after a crash. It closes every store properly
//! before it opens the store again. The files of the stores stay in the page cache, so no result depends on the disk's read speed.
#![forbid(unsafe_code)]

mod options;
mod scale;

// Measured stores.
mod payload;
mod store;
mod stores;
mod check;

// Measurements.
mod append;
mod child;
mod reopen;
mod snapshot;

// Results.
mod part;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use lovebird_benchmark::{cores, file_system, goals, load};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use options::{Options, PartName};
use part::Part;
use store::Outcome;

/// If the load of the machine is higher than this, other programs disturb the measurement.
const BUSY: f64 = 0.5;

fn main() -> ExitCode {
    let options = Options::read();
    let outcome = match options.child {
        Some(store) => child::run(store, &options),
        None => run(&options),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark of the log failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Outcome<()> {
    let dir = directory(options.dir.as_deref())?;
    let (cores, file_system) = (cores(), file_system(dir.path())?);
    print(&format!("## The log\n\nMeasured on {cores} cores, on {file_system}.\n"))?;
    // On a busy machine, a store often waits for a free core, so the results do not show the speed of the store.
    let load = load();
    if let Some(load) = load.filter(|load| *load > BUSY) {
        print(&format!(
            "Others were using this machine when the run began (a load of {load:.1}): take it again.\n"
        ))?;
    }
    if options.smoke {
        print("A smoke run: sizes are tiny, and the figures mean nothing.\n")?;
    }
    let mut met = Vec::new();
    let mut figures = Map::new();
    figures.insert("cores".to_owned(), json!(cores));
    figures.insert("file_system".to_owned(), json!(file_system));
    figures.insert("load".to_owned(), json!(load));
    figures.insert("smoke".to_owned(), json!(options.smoke));
    let mut tell = |part: Part| -> Outcome<()> {
        for table in &part.tables {
            print(&table.to_string())?;
        }
        met.extend(part.goals);
        figures.insert(part.name.to_owned(), part.figures);
        Ok(())
    };
    let scale = options.scale();
    if options.wants(PartName::Append) {
        tell(append::measure(dir.path(), &scale, options.rounds())?)?;
    }
    if options.wants(PartName::Open) || options.wants(PartName::Read) {
        let runs = reopen::measure(dir.path(), &scale, options.smoke)?;
        if options.wants(PartName::Open) {
            tell(reopen::opening(&runs, &scale))?;
        }
        if options.wants(PartName::Read) {
            tell(reopen::reading(&runs))?;
        }
    }
    if options.wants(PartName::Snapshot) {
        tell(snapshot::measure(dir.path(), &scale)?)?;
    }
    print(&goals(&met).to_string())?;
    if let Some(file) = &options.json {
        fs::write(file, format!("{:#}\n", Value::Object(figures)))?;
    }
    // Closes the directory explicitly, so that an error is reported.
    dir.close()?;
    Ok(())
}

/// Creates a directory that is deleted at the end. By default it is in the build's target directory. The system's temporary directory may
/// be in memory, where a sync costs nothing.
fn directory(chosen: Option<&Path>) -> Outcome<TempDir> {
    let parent = chosen.unwrap_or(Path::new(env!("CARGO_TARGET_TMPDIR")));
    fs::create_dir_all(parent)?;
    // Uses the absolute path, because child processes may have another working directory.
    let parent = fs::canonicalize(parent)?;
    Ok(tempfile::Builder::new().prefix("log-benchmark-").tempdir_in(parent)?)
}

/// Prints some Markdown immediately. So if the run fails later, the earlier results are already visible.
fn print(text: &str) -> Outcome<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{text}")?;
    Ok(out.flush()?)
}
