//! Measures a whole cluster and compares it with other systems and with a probe of the machine.
//!
//! ```sh
//! cargo bench -p lovebird-benchmark --bench cluster
//! cargo bench -p lovebird-benchmark --bench cluster --features peers
//! cargo bench -p lovebird-benchmark --bench cluster -- --smoke
//! cargo bench -p lovebird-benchmark --bench cluster -- --only writes --callers 256 --seconds 10
//! cargo bench -p lovebird-benchmark --bench cluster -- --only groups --rows idle,kill
//! cargo bench -p lovebird-benchmark --bench cluster -- --only on-disk --store-mb 50,500
//! ```
#![forbid(unsafe_code)]

mod options;
mod scale;

// Measured systems.
mod process;
mod service;
mod system;
mod systems;
mod subject;
mod probe;

// Load and measurements.
mod load;
mod meter;
mod parts;

// Results.
mod plot;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use lovebird_benchmark::{Table, cores, file_system, goals, load as machine_load, lock};
use serde_json::{Map, Value, json};
use tempfile::TempDir;

use load::{ClosedLoop, Mix};
use options::{Child, Options, PartName};
use parts::Part;
use scale::Scale;
use subject::{Clients, RunningSystem, Subject};
use system::Outcome;
use systems::Settings;

/// Number of runtime threads for each process. The load and our three nodes are four processes that share the cores. More threads than
/// cores would cost additional context switches.
fn worker_threads() -> usize {
    (cores() / 4).max(1)
}

fn main() -> ExitCode {
    if let Some(code) = systems::tool::run_if_named().or_else(systems::server::run_if_asked) {
        return code;
    }
    let mut runtime = match worker_threads() {
        1 => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    match runtime.worker_threads(worker_threads()).enable_all().build() {
        Ok(runtime) => runtime.block_on(begin()),
        Err(error) => {
            eprintln!("the runtime cannot be started: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn begin() -> ExitCode {
    let options = Options::read();
    let outcome = match options.child {
        Some(Child::Node(node)) => systems::run_node(node).await,
        Some(Child::GroupNode(node)) => systems::run_group_node(node).await,
        Some(Child::DiskNode(node)) => systems::on_disk::run(node).await,
        Some(Child::Rows(rows)) => systems::rows::run(rows).await,
        Some(Child::Feed(feed)) => systems::feeds::run(feed).await,
        Some(Child::Probe(probe)) => probe::run(probe).await,
        None => run(&options).await,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the benchmark of the cluster failed: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(options: &Options) -> Outcome<()> {
    let dir = directory(options.dir.as_deref())?;
    let scale = options.scale();
    let report = Report::begin(dir.path(), options.smoke)?;
    let mut wanted: Vec<PartName> =
        PartName::value_variants().iter().copied().filter(|part| options.wants(*part)).collect();
    if scale.parts_at_once > 1 {
        // The last parts take longest, so they begin first.
        wanted.reverse();
    }
    let others =
        wanted.into_iter().map(|part| alone(part, options, &scale, dir.path(), &report).boxed_local());
    let all = [beside(options, &scale, dir.path(), &report).boxed_local()].into_iter().chain(others);
    stream::iter(all).buffer_unordered(scale.parts_at_once).try_collect::<()>().await?;
    report.end(options)?;
    // Closes the directory explicitly, so that an error is reported.
    dir.close()?;
    Ok(())
}

/// Runs a part that starts its own clusters. Does nothing for the parts of [`beside`].
async fn alone(part: PartName, options: &Options, scale: &Scale, dir: &Path, report: &Report) -> Outcome<()> {
    let dir = &dir.join(format!("{part:?}"));
    let measuring = match part {
        PartName::Writes | PartName::Connections | PartName::Reads => return Ok(()),
        PartName::Instructions => {
            parts::instructions::measure(dir, scale, options.profiles.as_deref()).boxed_local()
        }
        PartName::Libraries => parts::libraries::measure(dir, scale, options).boxed_local(),
        PartName::LocalReads => parts::local_reads::measure(scale).boxed_local(),
        PartName::Round => parts::round::measure(dir, scale).boxed_local(),
        PartName::Nodes => parts::nodes::measure(dir, scale).boxed_local(),
        PartName::Log => parts::log::measure(dir, scale).boxed_local(),
        PartName::Snapshots => parts::snapshots::measure(dir, scale).boxed_local(),
        PartName::Keys => parts::keys::measure(dir, scale).boxed_local(),
        PartName::Trace => parts::trace::measure(dir, scale).boxed_local(),
        PartName::Tls => parts::tls::measure(dir, scale).boxed_local(),
        PartName::Failover => parts::failover::measure(dir, scale).boxed_local(),
        PartName::Overload => parts::overload::measure(dir, scale).boxed_local(),
        PartName::Skips => parts::skips::measure(dir, scale).boxed_local(),
        PartName::History => parts::history::measure(dir, scale).boxed_local(),
        PartName::Scrub => parts::scrub::measure(dir, scale).boxed_local(),
        PartName::Encoding => parts::encoding::measure(dir, scale).boxed_local(),
        PartName::Memory => parts::log::memory(dir, scale).boxed_local(),
        PartName::Groups => parts::groups::measure(dir, scale, &options.rows).boxed_local(),
        PartName::Feeds => parts::feeds::measure(dir, scale, &options.feed_rows).boxed_local(),
        PartName::Archive => parts::archive::measure(dir, scale, &options.archive_rows).boxed_local(),
        PartName::Growing => parts::growing::measure(dir, scale).boxed_local(),
        PartName::OnDisk => {
            parts::on_disk::measure(dir, scale, &options.disk_rows, options.wants_library("hiqlite"))
                .boxed_local()
        }
    };
    report.add(measuring.await.map_err(|error| format!("{part:?}: {error}"))?)
}

/// Starts all selected systems. Other projects' systems are left out if they are not installed.
async fn subjects(dir: &Path, options: &Options) -> Outcome<Vec<Box<dyn Subject>>> {
    let mut subjects: Vec<Box<dyn Subject>> = Vec::new();
    if !options.wants_comparison() {
        return Ok(subjects);
    }
    for (name, applies_in_place) in [("lovebird", false), ("lovebird-in-place", true)] {
        if options.wants_system(name) {
            let settings = Settings { applies_in_place, ..Settings::default() };
            let mut system = systems::Lovebird::start(&dir.join(name), settings).await?;
            system.name = name;
            subjects.push(Box::new(RunningSystem::new(system, dir)));
        }
    }
    if options.wants_system("probe") {
        let probe = dir.join("probe");
        fs::create_dir(&probe)?;
        subjects.push(Box::new(RunningSystem::new(probe::Probe::start(&probe).await?, dir)));
    }
    #[cfg(feature = "peers")]
    for kind in systems::PeerKind::ALL {
        if options.smoke || !options.wants_system(kind.name()) {
            continue;
        }
        if !kind.installed() {
            eprintln!("{} is not installed, and is left out", kind.name());
            continue;
        }
        eprintln!("starting {}", kind.name());
        let own = dir.join(kind.name());
        fs::create_dir(&own)?;
        subjects.push(kind.start(&own).await?);
    }
    Ok(subjects)
}

/// Runs writes and reads without measuring them, over one connection and over many. So no part measures code that is still cold.
async fn warm_up(subject: &dyn Subject, scale: &Scale) -> Outcome<()> {
    eprintln!("warming up: {}", subject.facts().name);
    let warm_up = scale.first_warm_up / if subject.facts().is("zookeeper") { 1 } else { 10 };
    let mix = Mix { reads: 50, ..Mix::writes(100) };
    for (clients, callers) in [(Clients::Shared, scale.peak_callers), (Clients::Each, scale.connections[0])] {
        subject.closed(clients, ClosedLoop { callers, mix, warm_up, time: Duration::ZERO }).await?;
    }
    Ok(())
}

/// Runs the parts that compare systems with each other. Then stops these systems, because their heartbeats would disturb the other parts.
async fn beside(options: &Options, scale: &Scale, dir: &Path, report: &Report) -> Outcome<()> {
    let subjects = &subjects(dir, options).await?;
    report.systems(subjects)?;
    for subject in subjects {
        warm_up(subject.as_ref(), scale).await?;
    }
    // Reads are measured before the parts with many large writes. After such writes, etcd reads at only half the rate.
    if options.wants(PartName::Reads) {
        report.add(parts::reads::measure(subjects, scale).await?)?;
    }
    if options.wants(PartName::Writes) {
        let (part, rows) = parts::writes::measure(subjects, scale).await?;
        report.add(part)?;
        if let Some(file) = &options.plot {
            plot::draw(file, &rows)?;
        }
    }
    if options.wants(PartName::Connections) {
        let http = options.wants_system("lovebird-http").then(|| dir.join("http"));
        report.add(parts::connections::measure(subjects, http.as_deref(), scale).await?)?;
    }
    Ok(())
}

/// Collects the results that were printed so far, for the summary at the end.
struct Report {
    met: Mutex<Vec<lovebird_benchmark::Goal>>,
    figures: Mutex<Map<String, Value>>,
}

impl Report {
    fn begin(dir: &Path, smoke: bool) -> Outcome<Report> {
        let (cores, file_system, load) = (cores(), file_system(dir)?, machine_load());
        print(&format!("## The cluster\n\nMeasured on {cores} cores, on {file_system}.\n"))?;
        if smoke {
            print("A smoke run: sizes are tiny, and the figures mean nothing.\n")?;
        }
        let mut figures = Map::new();
        figures.insert("cores".to_owned(), json!(cores));
        figures.insert("file_system".to_owned(), json!(file_system));
        figures.insert("load".to_owned(), json!(load));
        figures.insert("smoke".to_owned(), json!(smoke));
        Ok(Report { met: Mutex::default(), figures: Mutex::new(figures) })
    }

    fn systems(&self, subjects: &[Box<dyn Subject>]) -> Outcome<()> {
        if subjects.is_empty() {
            return Ok(());
        }
        let mut table =
            Table::new("systems", &["system", "copies, and what is durable when a write is acknowledged"]);
        for facts in subjects.iter().map(|subject| subject.facts()) {
            table.row([facts.name, facts.acknowledges.to_owned()]);
        }
        print(&table.to_string())
    }

    fn add(&self, part: Part) -> Outcome<()> {
        for table in &part.tables {
            print(&table.to_string())?;
        }
        lock(&self.met).extend(part.goals);
        lock(&self.figures).insert(part.name.to_owned(), part.figures);
        Ok(())
    }

    fn end(self, options: &Options) -> Outcome<()> {
        let met = lock(&self.met);
        if !met.is_empty() {
            print(&goals(&met).to_string())?;
        }
        if let Some(file) = &options.json {
            fs::write(file, format!("{:#}\n", Value::Object(lock(&self.figures).clone())))?;
        }
        Ok(())
    }
}

/// Creates a directory that is deleted at the end. By default it is in the build's target directory. The system's temporary directory may
/// be in memory, where a sync costs nothing.
fn directory(chosen: Option<&Path>) -> Outcome<TempDir> {
    let parent = chosen.unwrap_or(Path::new(env!("CARGO_TARGET_TMPDIR")));
    fs::create_dir_all(parent)?;
    // Uses the absolute path, because child processes may have another working directory.
    let parent = fs::canonicalize(parent)?;
    Ok(tempfile::Builder::new().prefix("cluster-benchmark-").tempdir_in(parent)?)
}

/// Prints some Markdown immediately. So if the run fails later, the earlier results are already visible.
fn print(text: &str) -> Outcome<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{text}")?;
    Ok(out.flush()?)
}
