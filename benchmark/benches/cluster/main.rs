//! Measures a whole cluster and compares it with other systems and with the limits of the machine.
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

// Measured systems and limits.
mod process;
mod service;
mod system;
mod systems;
mod subject;
mod limits;

// Load and measurements.
mod load;
mod parts;

// Results.
mod plot;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use lovebird_benchmark::{Table, cores, file_system, goals, load as machine_load};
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
        Some(Child::Feed(feed)) => systems::feeds::run(feed).await,
        Some(Child::Echo(echo)) => limits::run_echo(echo).await,
        Some(Child::Probe(probe)) => limits::run_probe(probe).await,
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
    let mut report = Report::begin(dir.path(), options.smoke)?;
    let subjects = subjects(dir.path(), options).await?;
    report.systems(&subjects)?;
    for subject in &subjects {
        warm_up(subject.as_ref(), &scale).await?;
    }
    beside(&subjects, options, &scale, dir.path(), &mut report).await?;
    // Stops the measured systems, because their heartbeats would disturb the remaining parts. These parts measure only new clusters of our
    // system.
    drop(subjects);
    if options.wants(PartName::Trace) {
        report.add(parts::trace::measure(&dir.path().join("trace"), &scale).await?)?;
    }
    if options.wants(PartName::Snapshots) {
        report.add(parts::snapshots::measure(&dir.path().join("snapshots"), &scale).await?)?;
    }
    if options.wants(PartName::Tls) {
        report.add(parts::tls::measure(&dir.path().join("tls"), &scale).await?)?;
    }
    if options.wants(PartName::Failover) {
        report.add(parts::failover::measure(&dir.path().join("failover"), &scale).await?)?;
    }
    if options.wants(PartName::Log) {
        report.add(parts::log::measure(&dir.path().join("log"), &scale).await?)?;
    }
    if options.wants(PartName::Overload) {
        report.add(parts::overload::measure(&dir.path().join("overload"), &scale).await?)?;
    }
    if options.wants(PartName::Memory) {
        report.add(parts::log::memory(&dir.path().join("memory"), &scale).await?)?;
    }
    if options.wants(PartName::Encoding) {
        report.add(parts::encoding::measure(&dir.path().join("encoding"), &scale).await?)?;
    }
    if options.wants(PartName::Scrub) {
        report.add(parts::scrub::measure(&dir.path().join("scrub"), &scale).await?)?;
    }
    if options.wants(PartName::History) {
        report.add(parts::history::measure(&dir.path().join("history"), &scale).await?)?;
    }
    if options.wants(PartName::Groups) {
        report.add(parts::groups::measure(&dir.path().join("groups"), &scale, &options.rows).await?)?;
    }
    if options.wants(PartName::Feeds) {
        report.add(parts::feeds::measure(&dir.path().join("feeds"), &scale, &options.feed_rows).await?)?;
    }
    if options.wants(PartName::Streams) {
        report
            .add(parts::streams::measure(&dir.path().join("streams"), &scale, &options.stream_rows).await?)?;
    }
    if options.wants(PartName::OnDisk) {
        let with_hiqlite = cfg!(feature = "peers") && !options.smoke && options.wants_system("hiqlite");
        let dir = dir.path().join("on-disk");
        report.add(parts::on_disk::measure(&dir, &scale, &options.disk_rows, with_hiqlite).await?)?;
    }
    report.end(options)?;
    // Closes the directory explicitly, so that an error is reported.
    dir.close()?;
    Ok(())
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
        subjects.push(Box::new(RunningSystem::new(limits::Probe::start(&probe).await?, dir)));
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

/// Runs the parts that compare systems with each other.
async fn beside(
    subjects: &[Box<dyn Subject>],
    options: &Options,
    scale: &Scale,
    dir: &Path,
    report: &mut Report,
) -> Outcome<()> {
    // The limits are measured while the other systems run. So the heartbeats of these systems affect the limits in the same way as they
    // affect the following parts.
    if options.wants(PartName::Limits) {
        report.add(parts::limits::measure(dir, scale).await?)?;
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
        report.add(parts::connections::measure(subjects, scale).await?)?;
    }
    if options.wants(PartName::Payloads) {
        report.add(parts::payloads::measure(subjects, scale).await?)?;
    }
    if options.wants(PartName::Paced) {
        report.add(parts::paced::measure(subjects, scale).await?)?;
    }
    Ok(())
}

/// Collects the results that were printed so far, for the summary at the end.
struct Report {
    met: Vec<lovebird_benchmark::Goal>,
    figures: Map<String, Value>,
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
        Ok(Report { met: Vec::new(), figures })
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

    fn add(&mut self, part: Part) -> Outcome<()> {
        for table in &part.tables {
            print(&table.to_string())?;
        }
        self.met.extend(part.goals);
        self.figures.insert(part.name.to_owned(), part.figures);
        Ok(())
    }

    fn end(self, options: &Options) -> Outcome<()> {
        if !self.met.is_empty() {
            print(&goals(&self.met).to_string())?;
        }
        if let Some(file) = &options.json {
            fs::write(file, format!("{:#}\n", Value::Object(self.figures)))?;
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
