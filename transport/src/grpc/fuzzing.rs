//! Lets a fuzzer call the gRPC services of a node without a socket. The calls pass through the whole server, except for HTTP/2.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use http_body::Body as HttpBody;
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::transport::*;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::codec::PACKAGE;
use super::connection_limit::Registry;
use super::router::Router;
use crate::wire::{Frame, Wire};

macro_rules! requests {
    (
        methods { $(
            $method:ident($($argument:ident: $type:ty),+) $([$requests:ident: $item:ty])? -> $shape:ident<$reply:ty>,
            $path:literal, $action:ident, $repeatable:ident, $kind:literal $({ $($names:tt)* })?;
        )* }
        named $named:tt
    ) => {
        /// All messages that a caller sends in one call.
        #[derive(Debug)]
        #[allow(missing_docs, non_camel_case_types, reason = "each variant is a method of `Endpoint`, with its arguments")]
        pub enum Request {
            $($method($($type,)+ $(Vec<$item>)?),)*
        }

        impl Request {
            /// Returns the name of the gRPC method, and the messages in protobuf.
            #[allow(unused_parens, reason = "a single argument is no tuple")]
            pub fn encode(self) -> (&'static str, Vec<Bytes>) {
                match self {
                    $(Request::$method($($argument,)+ $($requests)?) => ($path, messages!(($($argument),+) $($requests)?)),)*
                }
            }
        }
    };
}

macro_rules! messages {
    ($first:tt) => {
        one($first)
    };
    ($first:tt $requests:ident) => {
        many($first, $requests)
    };
}

lovebird_core::table_of_calls!(requests);

fn one(message: impl Wire) -> Vec<Bytes> {
    vec![message.into_message().to_bytes()]
}

fn many<O, M>(open: O, messages: Vec<M>) -> Vec<Bytes>
where
    Frame<O, M>: Wire,
{
    [Frame::Open(open)].into_iter().chain(messages.into_iter().map(Frame::Message)).flat_map(one).collect()
}

/// The body of an HTTP request.
pub struct RequestBody {
    /// The bytes, in the pieces in which they arrive.
    pub pieces: VecDeque<Bytes>,
    /// True if the body never ends.
    pub stays_open: bool,
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Infallible>>> {
        match self.pieces.pop_front() {
            None if self.stays_open => Poll::Pending,
            piece => Poll::Ready(piece.map(http_body::Frame::data).map(Ok)),
        }
    }
}

/// Calls a method on a new connection. Returns a stream with one item for each piece of the response.
///
/// # Panics
/// Panics if the server does not know the method.
pub async fn call(endpoint: Arc<dyn Endpoint>, method: &str, body: RequestBody) -> BoxStream<'static, ()> {
    let connection =
        Registry::new(1).register(&endpoint, Ok(Default::default())).expect("the registry is empty");
    let request = http::Request::post(format!("{PACKAGE}{method}")).extension(connection.remote.clone());
    let Ok(response) = Router.call(request.body(Body::new(body)).expect("the path is valid")).await;
    let code = tonic::Status::from_header_map(response.headers()).map(|status| status.code());
    assert_ne!(code, Some(tonic::Code::Unimplemented), "unknown method {method}");
    let mut body = response.into_body();
    stream::poll_fn(move |cx| Pin::new(&mut body).poll_frame(cx)).map(drop).boxed()
}
