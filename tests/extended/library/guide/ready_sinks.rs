//! The declarations of ready-made sinks in `docs/guide/feeds.md`.

use lovebird::feeds::{Feed, Source};

#[derive(serde::Serialize)]
pub struct Sale {
    pub customer: String,
    pub cents: u32,
}

fn declare<S: lovebird::Service<Snapshot = Vec<Sale>>>(sales: Source<S, Sale>) -> [Feed; 3] {
    use lovebird_postgres::{Postgres, params};
    use lovebird_sqlite::Sqlite;
    use lovebird_webhook::Webhook;

    // Exactly once into PostgreSQL.
    let postgres = Postgres::new("postgres://shop@localhost/reports", |db, _id, sale: Sale| {
        db.execute("INSERT INTO sales VALUES ($1, $2)", params![sale.customer, i64::from(sale.cents)])
    })
    .schema("CREATE TABLE IF NOT EXISTS sales (customer text, cents bigint)");
    let report = sales.clone().exactly_once("report", postgres);

    // Exactly once into a SQLite file on every node.
    let sqlite = Sqlite::new("copy.db", |db, id, sale: Sale| {
        db.execute("INSERT INTO sales VALUES (?1, ?2, ?3)", (id.group(), sale.customer, sale.cents))
    })
    .schema("CREATE TABLE IF NOT EXISTS sales (shard, customer, cents)")
    .on_beginning("DELETE FROM sales WHERE shard = ?1");
    let copy = sales.clone().starting_with_state(|snapshot| snapshot).view("copy", sqlite).feed();

    // At least once to a URL. Each request is a JSON array of the values that the closure returns.
    let webhook = Webhook::new("http://localhost:9000/sales").expect("the URL is valid");
    let hook = webhook.at_least_once("hook", sales.clone(), |id, sale| (id.to_string(), sale));

    [report, copy, hook]
}
