//! Page 3: run your service in the simulator, under thousands of failures.
//!
//! With [`Cluster`](crate::testing::Cluster), you cause each failure yourself. The simulator invents failures: it crashes nodes, cuts the
//! network, breaks disks and moves clocks, in virtual time. You write only two things: the commands that clients may send, and what must
//! always be true. One number, the *seed*, decides everything else. So you can repeat every failure.
//!
//! This page continues in the folder `jobs` of [page 1](super::first_service).
//!
//! # 1. Add a second build
//!
//! The simulator is a build of your program with `--cfg madsim`. Add these lines to the end of `Cargo.toml`:
//!
//! ```toml
//! [target.'cfg(madsim)'.dependencies]
//! lovebird-simulation = { path = "../lovebird/simulation" }
//!
//! [lints.rust]
//! unexpected_cfgs = { level = "warn", check-cfg = ["cfg(madsim)"] }
//! ```
//!
//! Create the file `.cargo/config.toml`. It defines the command `cargo sim`, which keeps this build in a folder of its own:
//!
//! ```toml
//! [alias]
//! sim = "run --config build.rustflags=['--cfg','madsim'] --profile simulation --target-dir target/madsim --"
//!
//! # Fast enough for many runs, and with all assertions.
//! [profile.simulation]
//! inherits = "dev"
//! opt-level = 1
//! ```
//!
//! The environment variable `RUSTFLAGS` overrides the flag in this command. If you set that variable, add `--cfg madsim` to it for
//! `cargo sim`.
//!
//! # 2. Give that build its own `main`
//!
//! The simulated world has no sockets and no files. So it lacks `NodeBuilder`, `connect`, `operate` and `lovebird::testing`. In
//! `src/main.rs`, write `#[cfg(not(madsim))]` above each of these three lines:
//!
//! - `use lovebird::{NodeBuilder, Read};`
//! - `#[tokio::main]`
//! - `use lovebird::testing::Cluster;`, if you have added the tests of [page 2](super::testing)
//!
//! Then add these lines to the end of the file:
//!
//! ```text
//! #[cfg(madsim)]
//! mod simulation;
//! #[cfg(madsim)]
//! use simulation::main;
//! ```
//!
//! A run lasts about 20 simulated seconds, so a timeout of a minute would almost never end. Shorten it for this build:
//!
//! ```
//! # use std::time::Duration;
//! const TIMEOUT: Duration = Duration::from_secs(if cfg!(madsim) { 1 } else { 60 });
//! ```
//!
//! # 3. Describe the clients and your invariant
//!
//! Create `src/simulation.rs`:
//!
//! ```ignore
#![doc = include_str!("../../examples/jobs/simulation.rs")]
//! ```
//!
//! - `next` and `query` create the clients' commands and queries. Take every choice from `rng`. Choose from few names and small numbers, so
//!   that commands often use the same item.
//! - `check` is called once for each command, in the order of the log. It sees the `context`, the `reply` and the new state, `machine`.
//!   It does not see the command. To find out what a command has changed, keep a copy of the previous state in the notes.
//! - Commands need `Clone` and `Debug`. Replies, queries and answers need `Debug`.
//!
//! The simulator checks the rest by itself: all replicas have the same state, also after a restore or a replay. No acknowledged command is
//! lost or applied twice. Every read is as fresh as it promises.
//!
//! If your service has [timers](super::timers), add `check_wake` to the workload. It is called once for each wake, with the same notes.
//! Import `lovebird_simulation::workload::WakeInput`. This example also needs `lovebird::StateMachine`:
//!
//! ```ignore
//! fn check_wake(input: &WakeInput<'_, Self>, _notes: &mut Self::Notes) -> Result<(), String> {
//!     match input.machine.next_wake() {
//!         Some(due) if due <= input.context.time() => Err("the wake has left a timer due".to_owned()),
//!         _ => Ok(()),
//!     }
//! }
//! ```
//!
//! If your service has several versions, see [how to test an upgrade](super::upgrades#test-the-upgrade).
//!
//! # 4. Run it
//!
//! ```sh
//! cargo sim run --seeds 100
//! ```
//!
//! The first build takes a few minutes. Then a seed takes about a second of one core. Each call tries new seeds. The exit code is 1 if a
//! seed breaks a promise, so the same command works in your CI. Add `--from 1` to run the same seeds each time, and `--keep-going` to
//! continue after a failure.
//!
//! # 5. Make a mistake, and find it
//!
//! A check that has never failed may check nothing. In `apply`, change `until <= now` to `until >= now`, and run the seeds from 1 on:
//!
//! ```text
//! $ cargo sim run --from 1
//! seed 1: jobs, 20.5 s, …
//!   VIOLATION [the workload's own invariant] at 0.883 s: at log index 9 on node 1: two workers have job 3 at the same time
//! ```
//!
//! | command | what it does with the seed |
//! |---|---|
//! | `cargo sim replay 1` | runs it again, with the same result. You can add `println!` to your service first |
//! | `cargo sim shrink 1` | removes faults and commands while the failure remains, and saves the smallest plan as a file |
//! | `cargo sim explain 1` | draws the run as an HTML page, with a lane for each node |
//!
//! Undo the mistake, and try another one: replace `context.time()` with `SystemTime::now()`. Your invariant knows nothing about clocks,
//! but the simulator names the first log index at which the replicas differ.
//!
//! `simulation/README.md` in the repository lists all commands and checks. The folders `lock-service`, `job-queue` and `order-book` in
//! `examples` are complete crates with timers and stronger invariants.
//!
//! Next: [choose how fresh a read must be](super::reads).
