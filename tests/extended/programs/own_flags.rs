//! A server with a flag of its own, whose name is in the variable `OWN_FLAG`, and with a flag for a secret.

use lovebird::security::Secret;
use lovebird::serve::axum::{Router, routing::get};
use lovebird::serve::{CommandLine, Server};
use lovebird::services::NoService;

#[derive(clap::Args)]
struct Flags {
    #[arg(long = own_flag())]
    own: Option<String>,
    #[arg(long)]
    token: Vec<Secret>,
}

fn own_flag() -> &'static str {
    std::env::var("OWN_FLAG").map_or("own", |name| name.leak())
}

pub fn main() -> std::process::ExitCode {
    let (command_line, Flags { own, token }) = CommandLine::parse("own_flags");
    let values = serde_json::json!([own, Vec::from_iter(token.iter().map(Secret::expose))]);
    let routes = Router::new().route("/flags", get(values.to_string()));
    // A warning of each node.
    let warn = async |_| tracing::warn!("the flags are public");
    Server::new(NoService::default).routes(routes).on_each_node(warn).run(command_line)
}
