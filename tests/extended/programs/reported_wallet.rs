//! The example's wallet with a sink and a job. `tests/extended/library/reshapes` lets it grow.

use std::process::ExitCode;

use lovebird::OnDisk;
use lovebird::feeds::events;
use lovebird::jobs::{JobClient, JobVersion};
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::routing::post;
use lovebird::serve::axum::{Json, Router};
use lovebird::serve::{App, CommandLine, Failure, Server};
use lovebird_postgres::{Postgres, params};
use lovebird_sqlite::Sqlite;
use lovebird_tests::services::turnover::Turnover;
use wallet::AnyWallet;
use wallet::{Payment, WALLETS};

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS payments (cents bigint)";

#[derive(clap::Args)]
struct Flags {
    #[arg(long)]
    in_memory: bool,
    /// The URL of a PostgreSQL database, or the path of a SQLite file.
    #[arg(long)]
    sink: String,
    /// The name of the groups behind the routes.
    #[arg(long, default_value = WALLETS)]
    served: String,
}

async fn turnover<S: AnyWallet>(app: State<App<S>>) -> Result<Json<u64>, Failure> {
    let sums = JobClient::<Turnover>::new(app.node().lazy_groups("turnover")).query_all(()).await?;
    Ok(Json(sums.iter().sum()))
}

fn server<S: AnyWallet>(make: fn() -> S, Flags { sink, served, .. }: &Flags) -> Server<S> {
    let payments = events::<S, Payment>(WALLETS);
    let job = JobVersion::new("turnover", 1, 2, Turnover::default)
        .stream_by_log_time(payments.clone(), |_, payment| Some((payment.from, payment.cents).into()));
    let report = if sink.starts_with("postgres:") {
        let sink = Postgres::new(sink, |db, _, payment: Payment| {
            db.execute("INSERT INTO payments VALUES ($1)", params![i64::from(payment.cents)])
        });
        payments.exactly_once("report", sink.schema(SCHEMA))
    } else {
        let sink = Sqlite::new(sink, |db, _, payment: Payment| {
            db.execute("INSERT INTO payments VALUES (?1)", [payment.cents])
        });
        payments.exactly_once("report", sink.schema(SCHEMA))
    };
    let server = Server::new(make).groups(served, 1);
    let server = if served == WALLETS { server } else { server.other_groups(WALLETS, 1, move |_| make()) };
    let [credits, refunds] = wallet::links::<S>();
    let server = server.feed(credits).feed(refunds).feed(report).job(job);
    server.routes(Router::new().route("/turnover", post(turnover::<S>)))
}

pub fn main() -> ExitCode {
    let (command_line, flags) = CommandLine::parse::<Flags>("wallet");
    if flags.in_memory {
        server(wallet::in_memory::Wallet::default, &flags).run(command_line)
    } else {
        server(|| OnDisk::new(wallet::on_sqlite::Wallet), &flags).run(command_line)
    }
}
