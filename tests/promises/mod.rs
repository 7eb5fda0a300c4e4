//! The two promises of each release: programs that follow the last release's manual keep working, and all data keeps opening.
//! `.ci/promises` runs the checks that need more than `cargo test --workspace`. The last release is 0.2.4 (commit 84495003).
//!
//! | promise | check |
//! |---|---|
//! | the code in the manual and the examples | `scripts/manual.py` takes it from git, applies the changelog's upgrade steps, and compiles it against the present crates. The part `manual` of `.ci/run` also runs its tests |
//! | flags, routes, exit codes, JSON fields | `interface/` lists them. `scripts/interface.py` uses the programs, and compares |
//! | data directories, backups and archives | [`data`], `format_5` to `format_17`, `kafka_members`, `release_0_2_2` and `release_0_2_3` open `fixtures/`. Those of 0.1 are in `tests/library/upgrades`. `tests/extended/library/feeds` opens format 3, and `tool/tests/commands/feeds_restored.rs` format 4 |
//! | the last release's nodes and tool in one cluster with the present ones | `.ci/upgrade` builds the old programs, and runs `tool/tests/commands/upgrades/releases.rs` |
//! | a rollback while a pin is set, with states on disk, feeds, jobs, sources, consumer groups, an archive, a mirror, loads and a shared port | `.ci/upgrade` also runs `scripts/test_upgrade.py` |
//! | each kind of idempotency key, through old and new nodes, and an old subscriber | `.ci/upgrade` also runs `scripts/retries.py` |
//! | no failed write while a thousand idle shards are upgraded | `.ci/upgrade` also runs `scripts/idle_shards.py` |
//!
//! Release 0.2.1 writes formats up to 8, 0.2.2 up to 12, 0.2.3 up to 13, and 0.2.4 up to 14. The fixtures of formats 3 to 14 come from
//! commits before these releases. The releases themselves have written `fixtures/0.2.0`, `fixtures/0.2.2` and `fixtures/0.2.3`.
//! `scripts/test_upgrade.py` also opens the directories that the last release writes, and restores its backups and archives.
//!
//! # To break a program
//!
//! Do so only where users gain. Describe the gain and the upgrade step in the changelog. If the step changes code, add it to `STEPS` in
//! `scripts/manual.py`, which fails unless the changelog names it. If it changes a flag, a route or a field, change those lines in
//! `interface/`. No step can excuse a fixture: never change or delete one.
//!
//! # Not checked
//!
//! - Blocks in the manual that are no doctests, unless they quote an example, `tests/extended/library/guide` or the program `shop`.
//! - The routes of `job-views` and `log-server`, and the consoles of the other examples.
//! - The simulator of the released example `scheduler`.
//! - Upgrades with TLS, with an archive in S3, in the middle of a reshape, with loads into SQLite, or with the ready-made sinks for SQLite,
//!   PostgreSQL and webhooks.
//!
//! # After a release
//!
//! 1. Put its commit into `.ci/promises`. Replace `STEPS` in `scripts/manual.py` by the step to the next version of the dependency.
//! 2. Extend `scripts/tours.py` by the new commands and routes. `scripts/interface.py record` adds what the release's programs do.
//!    Delete the new facts that depend on timing, such as a latency that is `null` in an idle second.
//! 3. If the release writes a new format, extend `fixtures/writer`, and run `fixtures/write COMMIT VERSION`. For a cluster with
//!    a source, run `fixtures/writer/write_source.py`.
//! 4. Give its new features a workload in `scripts/test_upgrade.py`, and put the two library versions into `scripts/idle_shards.py`.

pub mod data;
mod format_5;
mod format_6;
mod format_7;
mod format_8;
mod format_9;
mod format_10;
mod format_11;
mod format_12;
mod format_13;
mod format_14;
mod format_15;
mod format_16;
mod format_17;
mod kafka_members;
mod release_0_2_2;
mod release_0_2_3;
mod with_source;

#[path = "fixtures/writer/diary.rs"]
mod diary;
