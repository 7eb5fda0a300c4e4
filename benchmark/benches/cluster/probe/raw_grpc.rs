//! gRPC with plain bytes as messages. It shows the cost of HTTP/2 and tonic without a message format.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes};
use futures_util::Stream;
use futures_util::stream::BoxStream;
use tonic::body::Body;
use tonic::client::Grpc as Calling;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder, Streaming};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc as Serving, StreamingService};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};

use crate::system::Outcome;

/// Time limit for a new process to start accepting connections.
pub(super) const START_MAX: Duration = Duration::from_secs(20);

const STREAM: &str = "/benchmark.Link/Stream";

/// The HTTP/2 windows are larger than any load here, so flow control never delays a sender. Most messages fit into one frame.
const STREAM_WINDOW_BYTES: u32 = 16 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
const FRAME_BYTES_MAX: u32 = 1 << 20;
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// The server's answers on a stream.
pub(super) type Messages = BoxStream<'static, Result<Bytes, Status>>;

/// A codec that does no encoding: it sends the bytes of each message unchanged.
#[derive(Clone, Copy, Debug)]
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = RawCodec;
    type Decoder = RawCodec;

    fn encoder(&mut self) -> RawCodec {
        RawCodec
    }

    fn decoder(&mut self) -> RawCodec {
        RawCodec
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, into: &mut EncodeBuf<'_>) -> Result<(), Status> {
        into.put(message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// The gRPC server. On each stream, it sends the messages that the function `A` returns.
#[derive(Clone)]
struct Handler<A>(A);

impl<A: Fn(Streaming<Bytes>) -> Messages> StreamingService<Bytes> for Handler<A> {
    type Response = Bytes;
    type ResponseStream = Messages;
    type Future = Ready<Result<Response<Messages>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        ready(Ok(Response::new((self.0)(request.into_inner()))))
    }
}

impl<A> Service<http::Request<Body>> for Handler<A>
where
    A: Fn(Streaming<Bytes>) -> Messages + Clone + Send + Sync + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let answering = self.clone();
        Box::pin(async move {
            let mut serving = Serving::new(RawCodec).max_decoding_message_size(MESSAGE_BYTES_MAX);
            Ok(match request.uri().path() {
                STREAM => serving.streaming(answering, request).await,
                _ => Status::unimplemented("there is no such call").into_http(),
            })
        })
    }
}

/// Runs the gRPC server on `port` of the loopback interface.
pub(super) async fn serve<A>(port: u16, answer: A) -> Outcome<()>
where
    A: Fn(Streaming<Bytes>) -> Messages + Clone + Send + Sync + 'static,
{
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], port).into())?.with_nodelay(Some(true));
    let server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX);
    Ok(server.serve_with_incoming(Handler(answer), incoming).await?)
}

/// Connects to `port`, and retries until somebody listens there.
pub(super) async fn connect(port: u16) -> Outcome<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX);
    let begun = Instant::now();
    loop {
        match endpoint.connect().await {
            Ok(channel) => return Ok(channel),
            Err(error) if begun.elapsed() > START_MAX => return Err(error.into()),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Opens a stream and sends `messages` on it.
pub(super) async fn stream(
    channel: &Channel,
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Outcome<Streaming<Bytes>> {
    let mut calling = Calling::new(channel.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
    calling.ready().await?;
    let path = PathAndQuery::from_static(STREAM);
    Ok(calling.streaming(Request::new(messages), path, RawCodec).await?.into_inner())
}
