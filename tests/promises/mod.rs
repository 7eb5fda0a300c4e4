//! The two promises of each release: programs keep working, and data keeps opening. `.ci/promises` runs all checks that need more than
//! `cargo test`.
//!
//! | promise | check |
//! |---|---|
//! | the public items of all crates | `api/`, a program that uses each of them. `scripts/api.py` type-checks it |
//! | the release's examples | `scripts/examples.py` builds them against the present crates, and runs their tests |
//! | flags, routes, exit codes, JSON fields | `interface/` lists them. `scripts/interface.py` uses the programs, and compares |
//! | no new closed type | `tests/rules/open_types.rs` |
//! | data directories and backups | [`data`] and `format_5` to `format_8` open `fixtures/`. Those of 0.1 are in `tests/library/upgrades`. `tests/library/feeds` opens format 3, and `tool/tests/commands/feeds_restored.rs` format 4 |
//! | old and new nodes in one cluster | `.ci/upgrade` |
//!
//! # After a release
//!
//! 1. `python3 tests/promises/scripts/generate.py COMMIT` writes `api/` again. A release keeps all that earlier ones had.
//! 2. Extend `scripts/tours.py` by the new commands and routes. `scripts/interface.py record` adds what the release's programs do.
//! 3. If the release writes a new format, extend `fixtures/writer`, and run `fixtures/write COMMIT VERSION`.
//! 4. Add the commit to `.ci/promises` and `.ci/upgrade`.

pub mod data;
mod format_5;
mod format_6;
mod format_7;
mod format_8;

#[path = "fixtures/writer/diary.rs"]
mod diary;
