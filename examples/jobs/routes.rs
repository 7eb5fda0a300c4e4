//! The guide's server with routes and a flag of its own.

use lovebird::serve::axum::{Router, extract::State, routing::get};
use lovebird::serve::{App, Call, CommandLine, Failure, Server, clap};
use tasks::Tasks;

#[derive(clap::Args)]
struct Flags {
    #[arg(long, default_value = "hello")]
    greeting: String,
}

async fn count(State(app): State<App<Tasks>>, call: Call) -> Result<String, Failure> {
    let (_shard, tasks) = app.query(&call, ()).await?;
    Ok(format!("free tasks: {}\n", tasks.answer.len()))
}

fn main() -> std::process::ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("tasks");
    let routes = Router::new().route("/hello", get(flags.greeting)).route("/count", get(count));
    Server::new(Tasks::default).routes(routes).run(command_line)
}
