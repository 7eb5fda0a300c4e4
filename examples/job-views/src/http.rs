//! The HTTP routes. Any node answers each of them.

use std::time::Duration;

use lovebird::jobs::JobClient;
use lovebird::serve::axum::extract::{Path, State};
use lovebird::serve::axum::http::StatusCode;
use lovebird::serve::axum::routing::{get, post, put};
use lovebird::serve::axum::{Extension, Json, Router};
use lovebird::serve::{App, Call, Failure, Parameters};
use lovebird::services::NoService;
use lovebird::subscriptions::Event;
use lovebird::tables::TableClient;
use lovebird::topics::Topic;
use lovebird::{GroupClient, Read, Service};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::counts::{Counts, Hour};
use crate::members::Owner;
use crate::model::{Members, Postings, View, Views, now};
use crate::sample;
use crate::search::Search;

type Site = State<App<NoService>>;
type Reply = Result<Json<Value>, Failure>;

pub fn routes(index: Search, members: Owner) -> Router<App<NoService>> {
    Router::new()
        .route("/members/{name}", put(put_member))
        .route("/postings/{number}", put(put_posting).delete(delete_posting))
        .route("/views", post(add_view))
        .route("/sample", post(add_sample))
        .route("/counts/{posting}", get(counts))
        .route("/hours", get(hours))
        .route("/search", get(search).layer(Extension(index)))
        .layer(Extension(members))
}

async fn groups<S: Service>(site: &Site, call: &Call, name: &str) -> Result<GroupClient<S>, Failure> {
    Ok(site.node().lazy_groups(name).with_timeout(call.time_left()).connected().await?)
}

async fn put_member(
    site: Site,
    Extension(owner): Extension<Owner>,
    Path(name): Path<String>,
    call: Call,
) -> Reply {
    if owner == Owner::Postgres {
        return Err(Failure::new(
            StatusCode::CONFLICT,
            "the members come from PostgreSQL: change them there",
        ));
    }
    let members = TableClient::from(groups::<Members>(&site, &call, "members").await?);
    Ok(Json(json!({ "index": members.put(&name, &call.json()?).await? })))
}

async fn put_posting(site: Site, Path(number): Path<u32>, call: Call) -> Reply {
    let postings = TableClient::from(groups::<Postings>(&site, &call, "postings").await?);
    Ok(Json(json!({ "index": postings.put(&number, &call.json()?).await? })))
}

async fn delete_posting(site: Site, Path(number): Path<u32>, call: Call) -> Reply {
    let postings = TableClient::from(groups::<Postings>(&site, &call, "postings").await?);
    Ok(Json(json!({ "index": postings.delete(&number).await? })))
}

async fn add_view(site: Site, call: Call) -> Reply {
    let view: View = call.json()?;
    let key = view.numbered_key().ok_or_else(|| Failure::invalid("a view needs an id such as web-7f3a/1"))?;
    if view.time.saturating_sub(now()) > 3600 {
        return Err(Failure::invalid("the time of a view may be at most an hour ahead"));
    }
    let views = groups::<Views>(&site, &call, "views").await?;
    // A view without a time gets another one in each attempt.
    let request = format!("{} {}", view.posting, view.member);
    Ok(Json(json!({ "index": views.propose_as_for_request(&key, request.as_bytes(), view).await?.index })))
}

/// A new cluster may still be creating its groups.
async fn patient<S: Service>(site: &Site, name: &str) -> Result<GroupClient<S>, Failure> {
    Ok(site.node().lazy_groups(name).with_timeout(Duration::from_secs(60)).connected().await?)
}

async fn add_sample(site: Site, Extension(owner): Extension<Owner>, _: Call) -> Reply {
    if owner == Owner::Routes {
        let members = TableClient::from(patient::<Members>(&site, "members").await?);
        for (name, member) in sample::members() {
            members.put(name, &member).await?;
        }
    }
    let postings = TableClient::from(patient::<Postings>(&site, "postings").await?);
    for (number, posting) in sample::postings() {
        postings.put(&number, &posting).await?;
    }
    let views = sample::views();
    for outcome in patient::<Views>(&site, "views").await?.propose_all(&views).await {
        outcome?;
    }
    Ok(Json(json!({ "views": views.len() })))
}

async fn counts(site: Site, Path(posting): Path<u32>, call: Call) -> Reply {
    let job = JobClient::<Counts>::new(site.node().lazy_groups("counts").with_timeout(call.time_left()));
    Ok(Json(json!(job.query_all(posting).await?[0])))
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    after: u64,
}

async fn hours(site: Site, Parameters(Page { mut after }): Parameters<Page>, call: Call) -> Reply {
    let topic = groups::<Topic<Hour>>(&site, &call, "hours").await?.group(0);
    let last = topic.query((), Read::Linearizable).await?.answer;
    let (mut log, mut hours) = (topic.subscribe(after.min(last) + 1), Vec::new());
    while after < last && hours.len() < 1000 {
        if let Event::Record(record) = log.next().await? {
            after = record.index;
            hours.push(record.command);
        }
    }
    Ok(Json(json!({ "hours": hours, "after": after })))
}

#[derive(Deserialize)]
struct Words {
    q: String,
}

async fn search(
    site: Site,
    Extension(index): Extension<Search>,
    Parameters(words): Parameters<Words>,
    call: Call,
) -> Reply {
    if words.q.len() > 1000 {
        return Err(Failure::invalid("the search text is too long: at most 1000 bytes are allowed"));
    }
    let hits = index.find(groups(&site, &call, "postings").await?, words.q).await;
    Ok(Json(json!(hits.map_err(|error| Failure::new(StatusCode::SERVICE_UNAVAILABLE, error))?)))
}
