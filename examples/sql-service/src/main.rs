//! Without arguments, runs three nodes on this machine. `node --help` lists the flags of a single node.

use lovebird::OnDisk;
use lovebird::serve::Server;
use sql_service::{Database, http};

fn main() -> std::process::ExitCode {
    Server::new(|| OnDisk::new(Database))
        .name("sql")
        .recommended()
        .routes(http::routes())
        .query_path("/db/query")
        .probe_path("/readyz")
        .main()
}
