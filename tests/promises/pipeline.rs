//! A server with topics, a table, a stream job and a view, for `scripts/test_upgrade.py`.
//!
//! `.ci/upgrade` builds this file, and the last release's copy of it with that release's crates. It stands in for the
//! example `job-views`, whose Parquet takes long to build.
//!
//! | request | effect |
//! |---|---|
//! | `POST /prices`, `["tea", 3]` | sets a price |
//! | `POST /sales`, `{"item": "tea", "second": 7}` | appends a sale. The second is also its idempotency key |
//! | `POST /totals`, `"tea"` | the job's sum of all sales of the item |
//! | `GET /reports` | this node's view of the job's output: `ITEM START SUM` for each window of ten seconds |

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::feeds::{InMemory, commands};
use lovebird::jobs::{JobClient, JobVersion, Join, Windows};
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::routing::{get, post};
use lovebird::serve::axum::{Json, Router};
use lovebird::serve::{App, Call, Failure, Server};
use lovebird::tables::{Change, Table, TableClient, changes};
use lovebird::topics::{Retention, Topic};
use lovebird::services::NoService;
use lovebird::{Context, Keyed, OnceKey, StateMachine};
use serde::{Deserialize, Serialize};

type Prices = Table<String, u64>;

#[derive(Serialize, Deserialize)]
struct Sale {
    item: String,
    second: u64,
}

impl Sale {
    fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.second)
    }
}

impl Keyed for Sale {
    fn key(&self) -> &[u8] {
        self.item.as_bytes()
    }
}

#[derive(Serialize, Deserialize)]
enum Input {
    Sale(Sale),
    Price(Change<String, u64>),
}

impl Keyed for Input {
    fn key(&self) -> &[u8] {
        match self {
            Input::Sale(sale) => sale.key(),
            Input::Price(change) => change.key.as_bytes(),
        }
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Revenue {
    prices: Join<String, u64>,
    open: Windows<String, u64>,
    totals: BTreeMap<String, u64>,
}

impl StateMachine for Revenue {
    type Command = Input;
    type Reply = ();
    type Query = String;
    type Answer = u64;
    type Snapshot = Revenue;

    fn apply(&mut self, context: &Context, input: Input) {
        let sale = match input {
            Input::Price(change) => return self.prices.update(change),
            Input::Sale(sale) => sale,
        };
        let price = self.prices.get(&sale.item).copied().unwrap_or(0);
        *self.totals.entry(sale.item.clone()).or_default() += price;
        if self.open.add(context, sale.time(), sale.item, |sum| *sum += price).is_err() {
            context.emit(&format!("the sale of second {} is late", sale.second));
        }
    }

    fn next_wake(&self) -> Option<SystemTime> {
        self.open.next_close()
    }

    fn wake(&mut self, context: &Context) {
        for (window, item, sum) in self.open.close(context) {
            let start = window.start.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            context.emit(&format!("{item} {start} {sum}"));
        }
    }

    fn query(&self, _: &Context, item: String) -> u64 {
        self.totals.get(&item).copied().unwrap_or(0)
    }

    fn snapshot(&self, _version: u32) -> Revenue {
        self.clone()
    }

    fn restore(&mut self, _version: u32, state: Revenue) {
        *self = state;
    }
}

/// All versions compute the same, so the output does not depend on the moment of a switch.
fn revenue(version: u32) -> JobVersion<Revenue> {
    let empty = || Revenue {
        prices: Join::default(),
        open: Windows::tumbling(Duration::from_secs(10)),
        totals: BTreeMap::new(),
    };
    JobVersion::new("revenue", version, 1, empty)
        .stream(commands::<Topic<Sale>>("sales"), Sale::time, |sale| [Input::Sale(sale)])
        .table(changes::<Prices>("prices"), |change| [Input::Price(change)])
        .lateness(Duration::ZERO)
        // Only sales close a window, and never the clock.
        .idle_after(Duration::from_hours(24))
        .output_to::<String>("reports")
}

type Shop = State<App<NoService>>;
type Reply = Result<Json<u64>, Failure>;

async fn set_price(shop: Shop, call: Call) -> Reply {
    let (item, price): (String, u64) = call.json()?;
    let prices = shop.node().lazy_groups::<Prices>("prices").with_timeout(call.time_left());
    Ok(Json(TableClient::from(prices.connected().await?).put(&item, &price).await?))
}

async fn sell(shop: Shop, call: Call) -> Reply {
    let sale: Sale = call.json()?;
    let key = OnceKey::plain(sale.second.to_string());
    let sales = shop.node().lazy_groups::<Topic<Sale>>("sales").with_timeout(call.time_left());
    Ok(Json(sales.connected().await?.propose_once(&key, sale).await?.index))
}

async fn total(shop: Shop, call: Call) -> Reply {
    let job = JobClient::<Revenue>::new(shop.node().lazy_groups("revenue").with_timeout(call.time_left()));
    Ok(Json(job.query(call.json()?).await?))
}

fn main() -> ExitCode {
    let reports = InMemory::new(|lines: &mut Vec<String>, _, line: String| lines.push(line));
    let view = commands::<Topic<String>>("reports").view("lines", reports.clone());
    let routes = Router::new()
        .route("/prices", post(set_price))
        .route("/sales", post(sell))
        .route("/totals", post(total))
        .route("/reports", get(|| async move { Json(reports.read(0, Vec::clone)) }));
    Server::new(NoService::default)
        .name("pipeline")
        .topic::<Sale>("sales", 2, Retention::forever())
        .topic::<String>("reports", 1, Retention::forever())
        .other_groups("prices", 1, |_| Prices::default())
        .job(revenue(1))
        .job(revenue(2))
        .feed(view.feed())
        .routes(routes)
        .main()
}
