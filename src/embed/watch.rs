//! A route that follows the log.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;

use super::events::{self, Item, Log, Records};
use super::{Failure, NodeHandle, parameters};
use crate::subscriptions::Output;
use crate::{Client, Data, Service};

/// A request to follow the log, as an argument of an axum handler. The response is a stream of server-sent events. This needs the
/// feature `axum`.
///
/// The stream begins after the position in the parameter `after`, such as that of a read. Without one, it begins now. Each message has
/// its position as its id, so a caller resumes on any node with `Last-Event-ID`, as browsers do. A position that the node no longer
/// keeps gets the status 410, and a misspelt parameter 400.
///
/// A comment keeps a quiet stream alive. The stream ends when its node stops, or has had no quorum for four seconds.
#[derive(Clone, Debug)]
pub struct Watch {
    uri: Uri,
    headers: HeaderMap,
}

impl<T: Sync> FromRequestParts<T> for Watch {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &T) -> Result<Self, Infallible> {
        Ok(Watch { uri: request.uri.clone(), headers: request.headers.clone() })
    }
}

impl Watch {
    /// Sends the events of each record as a JSON array. `E` is their type. A record without events only moves the id on.
    pub async fn events<E: Data>(self, node: &NodeHandle<impl Service>) -> Response {
        match node.get() {
            Ok(node) => self.outputs(node.client(), events_of::<_, E>).await,
            Err(error) => events::finish(Err(error.into()), &self.headers),
        }
    }

    /// Like [`Watch::events`], but follows any client, such as that of a shard, and sends what `show` returns for each record. With
    /// `None`, only the id moves on. So a caller that sees few records still resumes near the end of the log.
    pub async fn outputs<S: Service, E: Data, T: Serialize>(
        self,
        client: Client<S>,
        show: impl FnMut(Output<S, E>) -> Option<T> + Send + 'static,
    ) -> Response {
        let opened: Result<Response, Failure> = async {
            let beginning = parameters::read(&self.uri, &["from", "after"])?;
            let start = events::starts(beginning, &self.headers, 1, "now")?.remove(0);
            let log = Log { client, group: None, place: 0, reports_outages: true };
            let (records, id) = log.open(start, show).await?;
            events::respond(until_outage(records), vec![id], Box::new(())).await
        }
        .await;
        events::finish(opened, &self.headers)
    }
}

fn events_of<S: Service, E>(output: Output<S, E>) -> Option<Vec<E>> {
    Some(output.events).filter(|events| !events.is_empty())
}

/// Ends after the first notice of an outage, so that the caller tries another node.
fn until_outage(records: Records) -> Records {
    let next = |records: Option<Records>| async move {
        let mut records = records?;
        let item = records.next().await?;
        let goes_on = !matches!(item, Ok(Item::NoQuorum(_)));
        Some((item, goes_on.then_some(records)))
    };
    stream::unfold(Some(records), next).fuse().boxed()
}
