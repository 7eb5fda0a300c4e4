//! A seed decides everything in the simulator:
//!
//! - Only the files in [`DRIVERS`] use clocks, threads, files and random numbers directly. All other code uses traits or modules that the
//!   simulator can replace.
//! - Every `select!` begins with `biased`. Otherwise it polls its branches in a random order that no seed controls.
//! - Simulated code does not use tokio's watch channel, which wakes its waiters in such an order.

use super::none;
use super::source::{bare, line_of, sources};

/// A name that code must not use, and its replacement.
struct Ban {
    name: &'static str,
    instead: &'static str,
}

const BANS: &[Ban] = &[
    Ban { name: "Instant::now", instead: "lovebird_core::ports::runtime::Instant, imported by that path" },
    Ban { name: "SystemTime::now", instead: "lovebird_core::ports::runtime::unix_time" },
    Ban { name: "thread::spawn", instead: "lovebird_core::ports::runtime::Worker" },
    Ban { name: "thread::Builder", instead: "lovebird_core::ports::runtime::Worker" },
    Ban { name: "thread::sleep", instead: "lovebird_core::ports::runtime::sleep" },
    Ban { name: "std::fs", instead: "the Disk traits of storage" },
    Ban { name: "thread_rng", instead: "lovebird_core::ports::runtime::random_u64" },
];

/// A file that may use some of the banned names. No other file may use these names.
struct Driver {
    file: &'static str,
    names: &'static [&'static str],
    reason: &'static str,
}

const DRIVERS: &[Driver] = &[
    Driver {
        file: "core/src/ports/runtime/ordinary/mod.rs",
        names: &["Instant::now", "SystemTime::now", "thread::Builder", "thread::sleep", "thread_rng"],
        reason: "the ordinary runtime: the system's time, threads and random numbers",
    },
    Driver {
        file: "core/src/ports/runtime/ordinary/virtual_time.rs",
        names: &["Instant::now", "SystemTime::now"],
        reason: "the same",
    },
    Driver { file: "core/src/ports/runtime/ordinary/raft.rs", names: &["thread_rng"], reason: "the same" },
    Driver {
        file: "core/src/ports/runtime/simulated/raft.rs",
        names: &["thread_rng"],
        reason: "the trait's name for the generator, which is the simulated node's own",
    },
    Driver {
        file: "core/src/raft/patient_runtime.rs",
        names: &["thread_rng"],
        reason: "passes that name on",
    },
    Driver {
        file: "transport/src/tls/credentials.rs",
        names: &["std::fs"],
        reason: "the simulator has no TLS",
    },
    Driver {
        file: "storage/src/disk/real.rs",
        names: &["std::fs"],
        reason: "the disk of production, behind the Disk traits",
    },
    Driver { file: "storage/src/disk/mounts.rs", names: &["std::fs"], reason: "the same" },
    Driver { file: "core/src/ports/disk.rs", names: &["std::fs"], reason: "names the real disk's file" },
    Driver { file: "storage/src/disk/unreadable.rs", names: &["std::fs"], reason: "passes that file on" },
    Driver { file: "storage/src/disk/system/unix.rs", names: &["std::fs"], reason: "the same" },
    Driver { file: "storage/src/disk/system/windows.rs", names: &["std::fs"], reason: "the same" },
    Driver {
        file: "storage/src/disk/descriptors.rs",
        names: &["std::fs"],
        reason: "file descriptors that the process reserves for the disk of production",
    },
    Driver {
        file: "storage/src/disk/freeing.rs",
        names: &["std::fs", "Instant::now", "thread::Builder", "thread::sleep"],
        reason: "frees removed files on the disk of production",
    },
    Driver {
        file: "storage/src/disk/scratch.rs",
        names: &["std::fs"],
        reason: "gives a database a real folder while its node has a simulated disk",
    },
    Driver {
        file: "storage/src/log/write/driver.rs",
        names: &["thread::Builder"],
        reason: "the log's writer thread; a simulator writes in turns",
    },
    Driver {
        file: "tool/src/partial_file.rs",
        names: &["std::fs"],
        reason: "reads and writes the operator's own files, not a node's",
    },
    Driver {
        file: "tool/src/online/backups.rs",
        names: &["std::fs"],
        reason: "the operator's directory of backups",
    },
    Driver {
        file: "tool/src/backup_folder.rs",
        names: &["std::fs"],
        reason: "the operator's backup of many groups",
    },
    Driver {
        file: "tool/src/archive/scratch.rs",
        names: &["std::fs"],
        reason: "the tool's temporary folders",
    },
    Driver {
        file: "tool/src/certificates.rs",
        names: &["std::fs"],
        reason: "the operator's directory of certificates",
    },
    Driver {
        file: "tool/src/output.rs",
        names: &["Instant::now"],
        reason: "limits how often the tool reports progress",
    },
    Driver {
        file: "simulation/src/world/driver.rs",
        names: &["thread::Builder"],
        reason: "each run has its own thread outside of the simulated world",
    },
    Driver {
        file: "simulation/src/command/subprocess.rs",
        names: &["thread::spawn"],
        reason: "outside of the simulated world: ends runs that hang",
    },
    Driver {
        file: "simulation/src/command/sweep.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: measures the duration of a sweep",
    },
    Driver {
        file: "simulation/src/command/speed.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: measures the duration of runs",
    },
    Driver {
        file: "simulation/src/command/shrink.rs",
        names: &["Instant::now"],
        reason: "outside of the simulated world: limits the time to shrink a plan",
    },
    Driver {
        file: "simulation/src/command/bugs.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: a table in a file",
    },
    Driver {
        file: "simulation/src/command/saved_plan.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: plans in files",
    },
    Driver {
        file: "simulation/src/command/replay.rs",
        names: &["std::fs"],
        reason: "outside of the simulated world: traces and pages in files",
    },
];

#[test]
fn only_drivers_use_clocks_threads_files_and_random_numbers() {
    let mut faults = Vec::new();
    for source in sources() {
        let driver = DRIVERS.iter().find(|driver| driver.file == source.path);
        for ban in BANS {
            let allowed = driver.is_some_and(|driver| driver.names.contains(&ban.name));
            if !allowed {
                faults.extend(banned_lines(&source.code, ban).into_iter().map(|line| {
                    format!(
                        "{}:{line}: {} is only for drivers; use {} instead",
                        source.path, ban.name, ban.instead
                    )
                }));
            }
        }
    }
    none(&faults);
}

#[test]
fn drivers_still_use_the_names_that_they_are_allowed() {
    let sources = sources();
    let mut faults = Vec::new();
    for Driver { file, names, reason } in DRIVERS {
        match sources.iter().find(|source| source.path == *file) {
            None => faults.push(format!("{file} does not exist ({reason}); remove it from DRIVERS")),
            Some(source) => faults.extend(
                names
                    .iter()
                    .filter(|name| !source.code.contains(**name))
                    .map(|name| format!("{file} does not use {name} any more; remove the name from DRIVERS")),
            ),
        }
    }
    none(&faults);
}

#[test]
fn every_select_is_biased() {
    let faults = faults_by_line(unbiased_selects, |path, line| {
        format!("{path}:{line}: select! needs `biased;`, otherwise its order is random")
    });
    none(&faults);
}

#[test]
fn simulated_code_does_not_use_the_watch_channel_of_tokio() {
    const NEVER_SIMULATED: [&str; 3] = ["tool/src/", "transport/src/tls/", "/tests/"];
    let mut faults = faults_by_line(tokio_watches, |path, line| {
        format!(
            "{path}:{line}: tokio's watch wakes in a random order; use lovebird_core::ports::runtime::watch"
        )
    });
    faults.retain(|fault| !NEVER_SIMULATED.iter().any(|folder| fault.contains(folder)));
    none(&faults);
}

/// Line numbers of each path or import that leads from `tokio::sync` to `watch`.
fn tokio_watches(code: &str) -> Vec<usize> {
    code.match_indices("tokio::sync::")
        .filter(|(at, _)| {
            let path = code[*at..].split([';', '(', '<']).next().unwrap_or_default();
            path.split(|c: char| !c.is_alphanumeric() && c != '_').any(|name| name == "watch")
        })
        .map(|(at, _)| line_of(code, at))
        .collect()
}

/// Numbers of the lines that use the banned name. `Instant::now` is banned only for the type `Instant` of the standard library. The imports
/// of the file show which type it uses.
fn banned_lines(code: &str, ban: &Ban) -> Vec<usize> {
    let ours = imports_our_instant(code);
    let mut lines = Vec::new();
    for (number, line) in code.lines().enumerate() {
        let mut uses = line.match_indices(ban.name).filter(|(at, _)| {
            let qualifier =
                line[..*at].rsplit(|c: char| !(c.is_alphanumeric() || c == '_' || c == ':')).next();
            let qualifier = qualifier.unwrap_or_default();
            let whole = qualifier.is_empty() || qualifier.ends_with("::");
            let system = qualifier.split("::").any(|part| part == "time") || (qualifier.is_empty() && !ours);
            whole && (ban.name != "Instant::now" || system)
        });
        if uses.next().is_some() {
            lines.push(number + 1);
        }
    }
    lines
}

fn imports_our_instant(code: &str) -> bool {
    let declares = code.contains("struct Instant ") || code.contains("struct Instant(");
    declares
        || code.split(';').any(|statement| {
            statement.rfind("use ").is_some_and(|at| {
                let path: String = statement[at + 4..].split_whitespace().collect();
                let ours = path.contains("runtime::") || path.starts_with("super::");
                ours && path.split(|c: char| !c.is_alphanumeric()).any(|name| name == "Instant")
            })
        })
}

/// Line numbers of each `select!` whose first word is not `biased`.
fn unbiased_selects(code: &str) -> Vec<usize> {
    code.match_indices("select!")
        .filter(|(at, _)| !code[..*at].ends_with(|c: char| c.is_alphanumeric() || c == '_'))
        .filter(|(at, name)| {
            let inside = code[at + name.len()..].trim_start().trim_start_matches(['{', '(', '[']);
            !inside.trim_start().starts_with("biased;")
        })
        .map(|(at, _)| line_of(code, at))
        .collect()
}

fn faults_by_line(find: fn(&str) -> Vec<usize>, tell: fn(&str, usize) -> String) -> Vec<String> {
    let mut faults = Vec::new();
    for source in sources() {
        faults.extend(find(&source.code).into_iter().map(|line| tell(&source.path, line)));
    }
    faults
}

#[test]
fn the_rules_find_what_they_look_for() {
    let ban = &BANS[0];
    let finds = |code: &str| banned_lines(&bare(code), ban);
    assert_eq!(finds("use std::time::Instant;\nlet t = Instant::now();"), [2]);
    assert_eq!(finds("let t = std::time::Instant::now();"), [1]);
    assert_eq!(finds("use crate::ports::runtime::{self, Instant};\nlet t = Instant::now();"), [0_usize; 0]);
    assert_eq!(finds("let t = lovebird_core::ports::runtime::Instant::now();"), [0_usize; 0]);
    assert_eq!(finds("struct Instant(u64);\nlet t = Instant::now();"), [0_usize; 0]);
    assert_eq!(finds("use crate::ports::runtime::Instant;\nlet t = std::time::Instant::now();"), [2]);
    assert_eq!(finds("// Instant::now()\nlet t = \"Instant::now()\"; /* Instant::now() */"), [0_usize; 0]);
    assert_eq!(finds("let q = '\"'; let t = Instant::now(); let r = '\\'';"), [1]);
    assert_eq!(finds("let r = r#\"a \" b\"#;\nfn f<'a>() { Instant::now() }"), [2]);

    assert_eq!(tokio_watches("use tokio::sync::{RwLock, watch};\ntokio::sync::watch::channel(0);"), [1, 2]);
    assert_eq!(tokio_watches("use tokio::sync::RwLock;\nuse runtime::watch;"), [0_usize; 0]);

    assert_eq!(
        unbiased_selects("select! {\n    biased;\n}\nselect_biased! {}\ntokio::select! {\n  a = b => {}\n}"),
        [5]
    );
}
