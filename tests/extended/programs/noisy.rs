//! A server whose routes write many lines: `GET /log`, `/stdout`, `/stderr` and `/panic`.

use lovebird::serve::Server;
use lovebird::serve::axum::{Router, extract::Path, routing::get};
use lovebird::services::NoService;

async fn write(Path(way): Path<String>) -> &'static str {
    let line = "noise ".repeat(100);
    for _ in 0..3_000 {
        match &*way {
            "log" => tracing::warn!("{line}"),
            "stdout" => println!("{line}"),
            "stderr" => eprintln!("{line}"),
            _ => drop(std::panic::catch_unwind(|| panic!("{line}"))),
        }
    }
    "done"
}

pub fn main() -> std::process::ExitCode {
    Server::new(NoService::default).routes(Router::new().route("/{way}", get(write))).main()
}
