//! Measures a whole cluster and compares it with other systems and with a probe of the machine.
//!
//! ```sh
//! cargo bench -p lovebird-benchmark --bench cluster
//! cargo bench -p lovebird-benchmark --bench cluster --features peers
//! cargo bench -p lovebird-benchmark --bench cluster -- --smoke
//! cargo bench -p lovebird-benchmark --bench cluster -- --only writes --callers 256 --seconds 10
//! cargo bench -p lovebird-benchmark --bench cluster -- --only sqlite --store-mb 50,500 --long-rounds 1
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
mod files;
mod load;
mod meter;
mod parts;

// Results.
mod plot;

use std::fs;
use std::io::Write;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use lovebird_benchmark::{Table, cores, file_system, goals, lock};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use load::{ClosedLoop, Mix};
use options::{Child, Options, PartName};
use parts::Part;
use scale::Scale;
use subject::{Clients, RunningSystem, Subject};
use system::Outcome;
use systems::Settings;
use systems::on_disk::{Redb, Sqlite};

const IN_PLACE: &str = "lovebird-in-place";

/// A process of Lovebird gets the runtime of `#[tokio::main]`, as in the README. The load and the probe should take as little of the
/// shared cores as they can, and more threads would cost them context switches.
fn runtime_for(child: Option<&Child>) -> std::io::Result<Runtime> {
    match (child, cores() / 4) {
        (None | Some(Child::Probe(_)), 0 | 1) => Builder::new_current_thread().enable_all().build(),
        (None | Some(Child::Probe(_)), threads) => {
            Builder::new_multi_thread().worker_threads(threads).enable_all().build()
        }
        _ => Runtime::new(),
    }
}

fn main() -> ExitCode {
    if let Some(code) = systems::tool::run_if_named().or_else(systems::server::run_if_asked) {
        return code;
    }
    let options = Options::read();
    match runtime_for(options.child.as_ref()) {
        Ok(runtime) => runtime.block_on(begin(options)),
        Err(error) => {
            eprintln!("the runtime cannot be started: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn begin(options: Options) -> ExitCode {
    let outcome = match options.child {
        Some(Child::Node(node)) => systems::run_node(node).await,
        Some(Child::GroupNode(node)) => systems::run_group_node(node).await,
        Some(Child::DiskNode(node)) => systems::on_disk::run(node).await,
        Some(Child::Rows(rows)) => systems::rows::run(rows).await,
        Some(Child::TopicNode(node)) => systems::loads::run_node(node).await,
        Some(Child::Loader(loader)) => systems::loads::run_loader(loader).await,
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
    print(&format!("## The cluster\n\nMeasured on {} cores, on {}.\n", cores(), file_system(dir.path())?))?;
    if options.smoke {
        print("A smoke run: sizes are tiny, and the figures mean nothing.\n")?;
    }
    let run = Run { options, scale: options.scale(), dir: dir.path(), failures: Mutex::default() };
    let is_alone = |part: &PartName| options.wants(*part) && !PartName::COMPARISONS.contains(part);
    let mut alone: Vec<PartName> = PartName::value_variants().iter().copied().filter(is_alone).collect();
    if run.scale.parts_at_once > 1 {
        // The last parts take longest, so they begin first.
        alone.reverse();
    }
    let all = [run.comparisons().boxed_local()]
        .into_iter()
        .chain(alone.into_iter().map(|part| run.part(part, &[]).boxed_local()));
    stream::iter(all).buffer_unordered(run.scale.parts_at_once).collect::<()>().await;
    let failures = lock(&run.failures).join("\n");
    if !failures.is_empty() {
        return Err(failures.into());
    }
    // Closes the directory explicitly, so that an error is reported.
    Ok(dir.close()?)
}

/// Runs the parts, and prints the results of each as soon as it has ended. If one fails, the others go on.
struct Run<'a> {
    options: &'a Options,
    scale: Scale,
    dir: &'a Path,
    failures: Mutex<Vec<String>>,
}

impl Run<'_> {
    /// Runs the parts that compare systems with each other. Then stops these systems, because their heartbeats would disturb the other parts.
    async fn comparisons(&self) {
        let wanted: Vec<_> =
            PartName::COMPARISONS.into_iter().filter(|part| self.options.wants(*part)).collect();
        if wanted.is_empty() {
            return;
        }
        let dir = self.dir.join("systems");
        let comparing = async {
            fs::create_dir(&dir)?;
            let subjects = subjects(&dir, self.options).await?;
            let mut table = Table::new(
                "systems",
                &["system", "copies, and what is durable when a write is acknowledged"],
            );
            for subject in &subjects {
                warm_up(subject.as_ref(), &self.scale).await?;
                table.row([subject.facts().name, subject.facts().acknowledges.to_owned()]);
            }
            for part in wanted {
                // Two tables suffice to show what `apply_in_place` changes.
                let takes_part = |subject: &&dyn Subject| {
                    matches!(part, PartName::Writes | PartName::Reads) || !subject.facts().is(IN_PLACE)
                };
                self.part(part, &subjects.iter().map(AsRef::as_ref).filter(takes_part).collect::<Vec<_>>())
                    .await;
            }
            Ok(Part { tables: vec![table], goals: Vec::new() })
        };
        self.report("Comparisons", &dir, comparing.boxed_local()).await;
    }

    /// Only the comparisons use `subjects`. The other parts start their own clusters.
    async fn part(&self, part: PartName, subjects: &[&dyn Subject]) {
        let Run { options, scale, .. } = self;
        let name = format!("{part:?}");
        let dir = self.dir.join(&name);
        let dir = dir.as_path();
        let measuring = match part {
            PartName::Writes => {
                parts::writes::measure(subjects, options.plot.as_deref(), scale).boxed_local()
            }
            PartName::Connections => {
                let http = options.wants_system("lovebird-http").then_some(dir);
                parts::connections::measure(subjects, http, scale).boxed_local()
            }
            PartName::Reads => parts::reads::measure(subjects, scale).boxed_local(),
            PartName::FixedRate => parts::fixed_rate::measure(subjects, scale).boxed_local(),
            PartName::Values => parts::writes::large_values(subjects, scale).boxed_local(),
            PartName::Libraries => parts::libraries::measure(dir, scale, options).boxed_local(),
            PartName::Inserts => parts::libraries::inserts(dir, scale, options).boxed_local(),
            PartName::Instructions => {
                parts::instructions::measure(dir, scale, options.profiles.as_deref()).boxed_local()
            }
            PartName::Round => parts::round::measure(dir, scale).boxed_local(),
            PartName::Nodes => parts::nodes::measure(dir, scale).boxed_local(),
            PartName::Log => parts::log::measure(dir, scale).boxed_local(),
            PartName::LogServer => parts::log_server::measure(dir, scale, options).boxed_local(),
            PartName::Trace => parts::trace::measure(dir, scale).boxed_local(),
            PartName::Tls => parts::tls::measure(dir, scale).boxed_local(),
            PartName::Failover => parts::failover::measure(dir, scale).boxed_local(),
            PartName::Distance => parts::distance::measure(dir, scale, options).boxed_local(),
            PartName::Batches => parts::batches::measure(dir, scale).boxed_local(),
            PartName::Keys => parts::keys::measure(dir, scale).boxed_local(),
            PartName::Endurance => parts::keys::endurance::measure(dir, scale).boxed_local(),
            PartName::Defaults => {
                parts::defaults::measure(dir, scale, options.older.as_deref()).boxed_local()
            }
            PartName::Groups => parts::groups::writes::measure(dir, scale).boxed_local(),
            PartName::ManyGroups => parts::groups::many(dir, scale).boxed_local(),
            PartName::Ledger => parts::ledger::measure(dir, scale).boxed_local(),
            PartName::Wide => parts::wide::measure(dir, scale).boxed_local(),
            PartName::Loads => parts::loads::measure(dir, scale).boxed_local(),
            PartName::Failures => parts::failures::measure(dir, scale).boxed_local(),
            PartName::Snapshots => parts::snapshots::measure(dir, scale).boxed_local(),
            PartName::Sqlite => parts::on_disk::measure::<Sqlite>(dir, scale).boxed_local(),
            PartName::Redb => parts::on_disk::measure::<Redb>(dir, scale).boxed_local(),
            PartName::Reshape => parts::reshape::measure(dir, scale).boxed_local(),
            PartName::Archive => parts::archive::measure(dir, scale).boxed_local(),
        };
        self.report(&name, dir, measuring).await;
    }

    /// Prints the results of `measuring`, or notes its failure. Removes `dir` in both cases.
    async fn report(&self, name: &str, dir: &Path, measuring: LocalBoxFuture<'_, Outcome<Part>>) {
        let begun = Instant::now();
        let measured = AssertUnwindSafe(measuring)
            .catch_unwind()
            .await
            .unwrap_or_else(|_| Err("it has panicked".into()));
        let printed = measured.and_then(|mut part| {
            part.tables.extend((!part.goals.is_empty()).then(|| goals(&part.goals)));
            part.tables.iter().try_for_each(|table| print(&table.to_string()))
        });
        let removed = if dir.exists() { files::remove(dir) } else { Ok(()) };
        match printed.and(removed) {
            Ok(()) => eprintln!("{name} took {:.0?}", begun.elapsed()),
            Err(error) => {
                eprintln!("{name} has failed: {error}");
                lock(&self.failures).push(format!("{name}: {error}"));
            }
        }
    }
}

/// Starts all selected systems. Other projects' systems are left out if they are not installed.
async fn subjects(dir: &Path, options: &Options) -> Outcome<Vec<Box<dyn Subject>>> {
    let mut subjects: Vec<Box<dyn Subject>> = Vec::new();
    for (name, applies_in_place) in [("lovebird", false), (IN_PLACE, true)] {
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
    for (clients, callers) in
        [(Clients::Shared, scale.peak_callers), (Clients::Each, scale.connections[0].min(64))]
    {
        subject.closed(clients, ClosedLoop { callers, mix, warm_up, time: Duration::ZERO }).await?;
    }
    Ok(())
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
