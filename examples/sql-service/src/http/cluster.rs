//! rqlite's routes about the cluster.

use lovebird::operations::Standing;
use lovebird::serve::Parameters;
use lovebird::serve::axum::Json;
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::http::StatusCode;
use lovebird::status::Health;
use serde_json::{Value, json};

use super::{App, Options};

pub(super) async fn readyz(
    State(app): State<App>,
    Parameters(options): Parameters<Options>,
) -> (StatusCode, &'static str) {
    match app.node().health() {
        Health::Stopped => (StatusCode::SERVICE_UNAVAILABLE, "[-]node stopped"),
        _ if options.has("noleader") => (StatusCode::OK, "[+]node ok"),
        _ if app.is_ready() => (StatusCode::OK, "[+]node ok\n[+]leader ok\n[+]store ok"),
        Health::NoLeader => (StatusCode::SERVICE_UNAVAILABLE, "[+]node ok\n[-]leader does not exist"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "[+]node ok\n[+]leader ok\n[-]store not ready"),
    }
}

pub(super) async fn nodes(State(app): State<App>, Parameters(options): Parameters<Options>) -> Json<Value> {
    let urls = app.urls().await;
    let status = app.node().status();
    let shown = status
        .members
        .iter()
        .filter(|member| member.standing != Standing::Learner || options.has("nonvoters"));
    let nodes = shown.map(|member| {
        let mut node = json!({
            "id": member.id.to_string(),
            "addr": member.address,
            "voter": member.standing != Standing::Learner,
            "leader": status.leader == Some(member.id),
            "reachable": urls.contains_key(&member.id),
        });
        if let Some(url) = urls.get(&member.id) {
            node["api_addr"] = url.as_str().into();
        }
        (member.id.to_string(), node)
    });
    Json(match options.get("ver") {
        Some("2") => json!({ "nodes": nodes.map(|(_, node)| node).collect::<Value>() }),
        _ => nodes.collect(),
    })
}
