//! The background task of `docs/guide/feeds.md`.

use lovebird::{serve::Server, services::NoService};

async fn poll_supplier(token: u64) {
    loop {
        eprintln!("polling with fencing token {token}");
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    }
}

fn main() -> std::process::ExitCode {
    Server::new(NoService::default).node(|builder| builder.on_one_node(poll_supplier)).main()
}
