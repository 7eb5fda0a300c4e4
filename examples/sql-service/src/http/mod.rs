//! The routes of [rqlite's API](https://rqlite.io/docs/api/api). Any node answers them.
//!
//! | route | takes |
//! |---|---|
//! | `POST /db/execute`, `POST /db/request` | statements that write or read. They go through the log, unless all begin with `EXPLAIN` |
//! | `GET /db/query?q=SQL`, `POST /db/query` | statements that read |
//! | `GET /db/backup` | nothing, and returns a SQLite file |
//! | `POST /db/load` | a SQLite file of any size, which [replaces the database](crate::load), or a dump, which runs on it. It waits in the data directory |
//! | `GET /readyz`, `GET /nodes` | rqlite's parameters `noleader`, `nonvoters` and `ver=2` |
//!
//! A body is `["SQL", ["SQL", 1, "two"], ["SQL", {"name": 3}]]`, or plain SQL as `text/plain`. A blob is `[1, 255]` or `"x'01ff'"`.
//!
//! `BEGIN` and `COMMIT` make their whole request a transaction. `PRAGMA foreign_keys = OFF` holds for the rest of its request. A request
//! with `ROLLBACK`, a savepoint or a lone `BEGIN` does not run at all.
//!
//! | parameter | effect |
//! |---|---|
//! | `transaction`, `atomic` | the first error ends the request, and undoes it |
//! | `level` | `none` reads this node's state, unless `freshness` is given. All other levels are linearizable |
//! | `associative` | returns rows as objects |
//! | `blob_array` | returns blobs as arrays, not in Base64 |
//! | `raw_times` | returns the values of a `TIMESTAMP` column as they are stored, not as in RFC 3339 |
//! | `timings` | adds the seconds of the whole request |
//! | `pretty` | indents the JSON |
//! | `timeout_ms` | 5 seconds by default, and ten minutes for each command of a load |
//!
//! Other parameters of rqlite, such as `queue`, have no effect. An unknown one is refused, and so is `tables`.

mod input;
mod output;
mod files;
mod cluster;

use std::time::Instant;

use input::Options;
use lovebird::serve::axum::Router;
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::http::{HeaderMap, Method, StatusCode};
use lovebird::serve::axum::response::Response;
use lovebird::serve::axum::routing::{get, post};
use lovebird::serve::{self, Call, Failure, Parameters};
use lovebird::{OnDisk, QueryError};
use lovebird_sqlite::split_words;

use crate::{Command, Database, Request, Statement};

type App = serve::App<OnDisk<Database>>;

/// The routes, for [`Server::routes`](serve::Server::routes).
pub fn routes() -> Router<App> {
    Router::new()
        .route("/db/execute", post(execute))
        .route("/db/request", post(execute))
        .route("/db/query", get(query).post(query))
        .route("/db/backup", get(files::backup))
        .route("/db/load", post(files::load))
        .route("/readyz", get(cluster::readyz))
        .route("/nodes", get(cluster::nodes))
}

async fn execute(
    State(app): State<App>,
    Parameters(options): Parameters<Options>,
    headers: HeaderMap,
    call: Call,
) -> Result<Response, Failure> {
    let start = Instant::now();
    let statements = input::statements(&headers, &call)?;
    let is_explain =
        |it: &Statement| split_words(&it.sql).next().is_some_and(|word| word.eq_ignore_ascii_case("EXPLAIN"));
    if statements.iter().all(is_explain) {
        return ask(&app, &options, &call, statements).await;
    }
    let request = Request::new(statements, options.has("transaction") || options.has("atomic"));
    let (_, done) = app.propose(&call, Command::Run(request)).await?;
    Ok(output::respond(done.reply, &options, start))
}

async fn query(
    State(app): State<App>,
    Parameters(options): Parameters<Options>,
    method: Method,
    headers: HeaderMap,
    call: Call,
) -> Result<Response, Failure> {
    let statements = match options.get("q") {
        _ if method == Method::POST => input::statements(&headers, &call)?,
        Some(sql) => vec![Statement::new(sql, [])],
        None => return Err(Failure::invalid("the query is missing: give its SQL as the parameter q")),
    };
    ask(&app, &options, &call, statements).await
}

async fn ask(
    app: &App,
    options: &Options,
    call: &Call,
    statements: Vec<Statement>,
) -> Result<Response, Failure> {
    let start = Instant::now();
    let (_, client) = app.client(call).await?;
    let done = match client.query(Request::new(statements, false), options.read(call)?).await {
        // This service turns all errors of its SQL into answers, so only the node can have ended the query.
        Err(QueryError::Panicked { .. }) => {
            let text = "the query needs too much memory or disk space: the node's log says which";
            return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, text));
        }
        result => result?,
    };
    Ok(output::respond(done.answer, options, start))
}
