//! The response to a batch: one result for each item, and one status for them all.

use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Value, json};

use crate::serve::Failure;
use crate::{Committed, ProposeError};

/// The beginning of a response in which all items have succeeded.
const HEAD: &str = r#"{"failed":0,"results":["#;

/// A guess at the size of one result, so that the buffer rarely has to grow.
const RESULT_BYTES: usize = 48;

pub(super) struct Answer {
    json: Vec<u8>,
    count: usize,
    /// The failures, each with the position of its item in the request.
    failures: Vec<(usize, Failure)>,
}

impl Answer {
    pub(super) fn with_capacity(items: usize) -> Answer {
        let mut json = Vec::with_capacity(HEAD.len() + items * RESULT_BYTES);
        json.extend_from_slice(HEAD.as_bytes());
        Answer { json, count: 0, failures: Vec::new() }
    }

    /// Adds the result of the next item.
    pub(super) fn push<R: Serialize>(
        &mut self,
        group: Option<u32>,
        outcome: Result<Committed<R>, ProposeError>,
    ) {
        #[derive(Serialize)]
        struct Success<R> {
            index: u64,
            reply: R,
            #[serde(skip_serializing_if = "Option::is_none")]
            group: Option<u32>,
        }

        if self.count > 0 {
            self.json.push(b',');
        }
        let start = self.json.len();
        let written = outcome.map_err(failure_of).and_then(|Committed { index, reply }| {
            serde_json::to_writer(&mut self.json, &Success { index, reply, group })
                .map_err(|error| reply_without_json(index, &error))
        });
        if let Err(failure) = written {
            self.json.truncate(start);
            self.push_failure(failure.in_group(group));
        }
        self.count += 1;
    }

    fn push_failure(&mut self, failure: Failure) {
        let status = failure.status().as_u16();
        let failure = failure.with("status", status);
        serde_json::to_writer(&mut self.json, &failure).expect("a failure is plain JSON");
        self.failures.push((self.count, failure));
    }

    /// The status, and the fields that stand before the results. `None` if all items have succeeded.
    fn summary(&self) -> Option<(StatusCode, Value)> {
        let may_pass = |failure: &Failure| {
            [StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT].contains(&failure.status())
        };
        let (place, first) =
            self.failures.iter().find(|(_, failure)| may_pass(failure)).or(self.failures.first())?;
        let is_like_first = |(_, other): &(usize, Failure)| {
            other.status() == first.status() && other.field("outcome") == first.field("outcome")
        };
        let (failed, count) = (self.failures.len(), self.count);
        // A status and an outcome speak of the whole request. So a 503 must not hide an item that has taken effect.
        let (status, outcome) = if failed == count && self.failures.iter().all(is_like_first) {
            (first.status(), first.field("outcome").as_str())
        } else if may_pass(first) {
            (StatusCode::GATEWAY_TIMEOUT, Some("unknown"))
        } else {
            (StatusCode::MULTI_STATUS, None)
        };
        let reason = first.field("error").as_str().unwrap_or_default();
        let error = format!("{failed} of {count} items have failed, such as item {place}: {reason}");
        let mut fields = json!({ "failed": failed, "item": place, "error": error });
        if let Some(outcome) = outcome {
            fields["outcome"] = outcome.into();
        }
        Some((status, fields))
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        let skipped = self.failures.iter().find_map(|(_, failure)| failure.skipped);
        let (status, mut json) = match self.summary() {
            None => (StatusCode::OK, self.json),
            Some((status, fields)) => {
                // The results go into the same object, in place of its closing brace.
                let mut json = fields.to_string().into_bytes();
                json.pop();
                json.extend_from_slice(br#","results":["#);
                json.extend_from_slice(&self.json[HEAD.len()..]);
                (status, json)
            }
        };
        json.extend_from_slice(b"]}\n");
        (status, skipped.map(axum::Extension), [(CONTENT_TYPE, "application/json")], json).into_response()
    }
}

fn failure_of(error: ProposeError) -> Failure {
    let is_settled = matches!(error, ProposeError::KeyTooOld);
    let failure = Failure::from(error);
    if !is_settled {
        return failure;
    }
    failure.with("error", "an earlier attempt has applied or refused this item, and its result is not kept")
}

fn reply_without_json(index: u64, error: &serde_json::Error) -> Failure {
    let text = format!("the item was carried out, but its reply has no JSON: {error}");
    Failure::new(StatusCode::INTERNAL_SERVER_ERROR, text).with("index", index).with("outcome", "settled")
}
