//! `dashboard`: serves the page at `/`, and the view that the page shows at `/view.json`. Neither can change the cluster.

use std::net::SocketAddr;

use axum::Router;
use axum::http::header;
use axum::response::Html;
use axum::routing::get;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::view::Observer;
use crate::failure::Failure;
use crate::online::{Cluster, web_pages};
use crate::output::{Answer, Output};

const PAGE: &str = concat!(
    include_str!("page/page.html"),
    "<style>",
    include_str!("page/page.css"),
    "</style><script>",
    include_str!("page/page.js"),
    "</script>"
);

/// Says who may see the page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    ThisMachine,
    Everybody,
}

pub(crate) async fn dashboard(
    cluster: &Cluster,
    address: SocketAddr,
    audience: Audience,
    output: &mut Output,
) -> Result<(), Failure> {
    if audience == Audience::ThisMachine && !address.ip().is_loopback() {
        return Err(Failure::File(format!(
            "the page has no password: to show it to everybody who reaches {address}, add --insecure"
        )));
    }
    let failure =
        |error| Failure::File(format!("cannot listen on {address}: {error}; choose another --listen"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let url = format!("http://{}/", listener.local_addr().map_err(failure)?);
    let mut observer = Observer::start(cluster).await?;
    let (publisher, view) = watch::channel(json!(observer.view).to_string());
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    let mut router = Router::new()
        .route("/", get(Html(PAGE)))
        .route("/view.json", get(|| async move { (headers, view.borrow().clone()) }));
    if audience == Audience::ThisMachine {
        router = web_pages::keep_out(router, address);
    }
    output.answer(&Answer {
        text: format!("The dashboard is at {url} until you press Ctrl-C."),
        json: json!({ "url": url }),
    })?;
    let updates = async {
        loop {
            observer.next().await;
            publisher.send_replace(json!(observer.view).to_string());
        }
    };
    tokio::select! {
        biased;
        never = updates => never,
        ended = axum::serve(listener, router).into_future() => ended.map_err(failure),
    }
}
