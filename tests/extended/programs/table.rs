//! A table of JSON values as a whole server.

use lovebird::serve::Server;
use lovebird::tables::{Change, Table};
use serde_json::Value;

pub fn main() -> std::process::ExitCode {
    Server::new(Table::<String, Value>::default).groups("rows", 2).events::<Change<String, Value>>().main()
}
