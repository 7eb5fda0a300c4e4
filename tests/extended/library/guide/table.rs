//! The server of `docs/guide/tables.md`.

use lovebird::serve::Server;
use lovebird::tables::{Change, Table};

fn main() -> std::process::ExitCode {
    Server::new(Table::<String, u64>::default).events::<Change<String, u64>>().main()
}
