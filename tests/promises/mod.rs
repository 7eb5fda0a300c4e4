//! The two promises of each release: programs keep working, and data keeps opening. `.ci/promises` runs all checks that need more than
//! `cargo test --workspace`. The releases are 0.2.0 (commit f63b0d3f), 0.2.1 (commit ed78cb42), 0.2.2 (commit c6d1059e) and
//! 0.2.3 (commit bd48c8b6).
//!
//! | promise | check |
//! |---|---|
//! | the public items of all crates | `api/`, a program that uses each of them. `scripts/api.py` type-checks it |
//! | the releases' examples | `scripts/examples.py` builds them against the present crates, and runs their tests |
//! | flags, routes, exit codes, JSON fields | `interface/` lists them. `scripts/interface.py` uses the programs, and compares |
//! | no new closed type | `tests/rules/open_types.rs` |
//! | data directories, backups and archives | [`data`], `format_5` to `format_14`, `kafka_members`, `release_0_2_2` and `release_0_2_3` open `fixtures/`. Those of 0.1 are in `tests/library/upgrades`. `tests/extended/library/feeds` opens format 3, and `tool/tests/commands/feeds_restored.rs` format 4 |
//! | old and new nodes in one cluster | `.ci/upgrade` builds the old programs, and runs `tool/tests/commands/upgrades` |
//! | the same with feeds, a stream job and states on disk | `.ci/upgrade` also runs `scripts/test_upgrade.py`, from 0.2.1 on |
//! | the same with sources, a job on disk, consumer groups and an archive | `scripts/test_upgrade.py`, from 0.2.2 on |
//! | the same with a mirror, loads and a shared port | `scripts/test_upgrade.py` runs `relay.rs`, from 0.2.3 on |
//!
//! Release 0.2.1 writes formats up to 8, 0.2.2 up to 12, and 0.2.3 up to 13. The fixtures of formats 3 to 13 come from commits before
//! these releases. The releases themselves have written `fixtures/0.2.2` and `fixtures/0.2.3`. `scripts/test_upgrade.py` also opens the
//! directories that these three releases write, and restores their backups and archives.
//!
//! # Not checked
//!
//! - The API of the integrations and of the tool in the simulated build.
//! - The routes of `job-views`, and the consoles of the other examples.
//! - The simulator of the released example `scheduler`.
//! - Upgrades with TLS, with an archive in S3, in the middle of a reshape, with loads into SQLite, or with the ready-made sinks for SQLite,
//!   PostgreSQL and webhooks.
//!
//! # After a release
//!
//! 1. `python3 tests/promises/scripts/generate.py COMMIT` adds the release to `api/`. Add a new crate to
//!    `api/lib.rs` and `tests/rules/open_types.rs` first. If a crate exports a type from a hidden module, use it in `api/lib.rs`.
//! 2. Extend `scripts/tours.py` by the new commands and routes. `scripts/interface.py record` adds what the release's programs do.
//!    Delete the new facts that depend on timing, such as a latency that is `null` in an idle second.
//! 3. If the release writes a new format, extend `fixtures/writer`, and run `fixtures/write COMMIT VERSION`. For a cluster with
//!    a source, run `fixtures/writer/write_source.py`.
//! 4. Add the commit to `.ci/promises`, and to `newest` in `.ci/upgrade`, whose previous release moves to `older`. Give it two tests in
//!    `tool/tests/commands/upgrades/releases.rs`, and a workload for its new features in `scripts/test_upgrade.py`.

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
mod kafka_members;
mod release_0_2_2;
mod release_0_2_3;
mod with_source;

#[path = "fixtures/writer/diary.rs"]
mod diary;
