//! One process uses rustls's default provider, sqlx, Diesel, and a node with TLS and SQLite.
//! With the feature `ring`, it has both of rustls's providers.

use diesel::{Connection as _, RunQueryDsl};
use lovebird::tables::{DiskTable, TableClient};
use lovebird::{NodeBuilder, Tls};
use lovebird_sqlite::SqliteStore;
use sqlx::Connection as _;

type Rows = DiskTable<String, i64, SqliteStore>;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // With two providers, tonic chooses one by itself, but rustls does not.
    tonic::transport::Endpoint::from_static("https://localhost")
        .tls_config(tonic::transport::ClientTlsConfig::new())?;
    #[cfg(feature = "ring")]
    rustls::crypto::aws_lc_rs::default_provider().install_default().expect("no provider is installed yet");
    #[allow(deprecated, reason = "many crates still call this, which panics unless one provider is chosen")]
    let _ = rustls::ClientConfig::builder();
    lovebird_webhook::Webhook::new("https://localhost/")?;

    diesel::sql_query("CREATE TABLE t AS SELECT 7")
        .execute(&mut diesel::SqliteConnection::establish("own.db")?)?;
    let mut own = sqlx::SqliteConnection::connect("sqlite:own.db").await?;
    let number: i64 = sqlx::query_scalar("SELECT * FROM t").fetch_one(&mut own).await?;

    let tls =
        |owner| Tls::from_files("certs/ca.pem", format!("certs/{owner}.pem"), format!("certs/{owner}.key"));
    let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let builder = NodeBuilder::new(Rows::default).cluster("test").id(1).listen(&address).member(1, &address);
    let node = builder.data_dir("data").tls(tls("node-1")?).start().await?;
    let rows = TableClient::from(lovebird::connect_tls::<Rows>(tls("client-app")?, [address]));
    rows.put("number", &number).await?;
    assert_eq!(rows.get("number").await?, Some(7));
    node.shutdown().await;
    Ok(())
}
