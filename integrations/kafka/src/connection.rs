//! Answers the requests of one connection, one after the other. Its memory counts in the node's budget for clients.
//!
//! The protocol has no error for a whole request. So a caller that breaks a rule loses its connection, and the node's log says why.
//!
//! Nobody loses a connection because memory is short. A request is booked whole before it is read, and waits for the broker's reserve if
//! it exceeds its caller's share. A response that exceeds the share waits for the overdraft. The holder of the overdraft waits only for its
//! own caller, so no two connections wait for each other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::access::{Action, Caller, CallerRole, Rejection};
use lovebird_core::ports::budget::{Account, EACH_BYTES, Reservation};
use lovebird_core::ports::transport::Endpoint;
use lovebird_transport::admission::Socket;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{Notify, SemaphorePermit};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep_until, timeout};

use crate::broker::{Broker, View};
use crate::fetch::Fetcher;
use crate::groups::{describe, members};
use crate::wire::request::{self, Request};
use crate::wire::{Code, Response};
use crate::{commits, configs, epochs, metadata, refusals, seek};

/// Twice the default of Kafka's producers, so that they still get their refusal.
const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Time for a request to arrive once it has room, and for the caller to take each piece of a response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const PIECE_BYTES: usize = 256 << 10;

/// A connection without requests closes after this time, as with Kafka.
const IDLE_MAX: Duration = Duration::from_secs(600);

/// The same while all places are taken. Requests of a caller that may not read do not count.
const CROWDED_IDLE_MAX: Duration = Duration::from_secs(10);

/// Interval at which a waiting connection is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

type Stream = BufReader<Box<dyn Socket>>;

enum End {
    Closed,
    Rejected(Rejection, &'static str),
}

impl From<io::Error> for End {
    fn from(_: io::Error) -> End {
        End::Closed
    }
}

impl From<Elapsed> for End {
    fn from(_: Elapsed) -> End {
        End::Rejected(Rejection::Timeout, "the caller is too slow")
    }
}

/// The memory of a request or a response. Dropping this value frees it.
struct Room<'a> {
    _held: Reservation,
    /// Set if the memory exceeds the caller's share.
    _turn: Option<SemaphorePermit<'a>>,
}

struct Connection<'a> {
    broker: &'a Broker,
    stream: Stream,
    /// The node, as this caller sees it.
    endpoint: Arc<dyn Endpoint>,
    caller: Caller,
    account: Account,
    fetcher: Fetcher,
    used: Instant,
}

pub(crate) async fn serve(broker: Arc<Broker>, stream: Box<dyn Socket>, caller: Caller) {
    let Ok(_place) = broker.places.try_acquire() else {
        return broker.reject(Rejection::Connections, "all connections are taken");
    };
    let Some((endpoint, account)) = broker.endpoint.connected(caller.clone()) else { return };
    let _connected = broker.drain.connected();
    let (stream, fetcher) = (BufReader::new(stream), Fetcher::new(account.clone()));
    let mut connection = Connection {
        broker: &broker,
        stream,
        endpoint,
        caller: caller.clone(),
        account,
        fetcher,
        used: Instant::now(),
    };
    loop {
        match connection.exchange().await {
            Ok(()) => connection.fetcher.read_ahead().await,
            Err(End::Closed) => return,
            Err(End::Rejected(reason, text)) => {
                let address = caller.address.map(|address| format!(" at {address}")).unwrap_or_default();
                return broker.reject(reason, &format!("{text} ({caller}{address})"));
            }
        }
    }
}

impl<'a> Connection<'a> {
    async fn exchange(&mut self) -> Result<(), End> {
        let drain = &self.broker.drain;
        tokio::select! {
            biased;
            arrived = self.wait_for_request() => arrived?,
            () = drain.dismissal() => return Err(End::Closed),
        }
        // The node counts its denials itself.
        self.endpoint.authorize(Action::Status).map_err(|_| End::Closed)?;
        // The program's rules never see a node, so a node's certificate would get around them.
        let may_read =
            self.caller.role != CallerRole::Node && self.endpoint.authorize(Action::Subscribe).is_ok();
        let (response, _room) = {
            let (frame, _room) = self.receive().await?;
            self.respond(&frame, may_read).await?
        };
        self.send(&response).await?;
        if may_read {
            self.used = Instant::now();
        }
        Ok(())
    }

    async fn wait_for_request(&mut self) -> Result<(), End> {
        loop {
            self.fetcher.close_unused();
            let is_crowded = self.broker.places.available_permits() == 0;
            if self.used.elapsed() > if is_crowded { CROWDED_IDLE_MAX } else { IDLE_MAX } {
                return Err(End::Closed);
            }
            if let Ok(arrived) = timeout(CHECK_INTERVAL, self.stream.fill_buf()).await {
                return if arrived?.is_empty() { Err(End::Closed) } else { Ok(()) };
            }
        }
    }

    async fn receive(&mut self) -> Result<(Vec<u8>, Room<'a>), End> {
        let broker = self.broker;
        let length = timeout(TRANSFER_TIMEOUT, self.stream.read_u32()).await?? as usize;
        if length > REQUEST_BYTES_MAX {
            return Err(End::Rejected(
                Rejection::Malformed,
                "a request has more than 2 MiB, or uses another protocol",
            ));
        }
        let bytes = request::memory_bytes(length);
        let room = match self.book_in_share(bytes) {
            Some(room) => room,
            None => {
                let turn = broker.reserve.acquire_many(bytes as u32).await.ok();
                self.book(bytes, turn)
            }
        };
        let mut frame = vec![0; length];
        timeout(TRANSFER_TIMEOUT, self.stream.read_exact(&mut frame)).await??;
        Ok((frame, room))
    }

    /// Returns the response to a request, once there is room to keep it until the caller has read it.
    async fn respond(&mut self, frame: &[u8], may_read: bool) -> Result<(Vec<u8>, Room<'a>), End> {
        let broker = self.broker;
        let mut turn: Option<SemaphorePermit<'a>> = None;
        loop {
            let (request, mut response) = request::decode(frame).ok_or(End::Rejected(
                Rejection::Malformed,
                "a request is invalid, or of an unknown kind or version",
            ))?;
            let has_effect = request.has_effect();
            let view = View { broker, may_read, caller: &self.caller };
            let hurry = Notify::new();
            tokio::select! {
                biased;
                answered = answer(view, &mut self.fetcher, &hurry, request, &mut response) => answered?,
                () = until_closed(&mut self.stream, &hurry) => return Err(End::Closed),
            }
            let response = response.finish();
            if let Some(room) = self.book_in_share(response.len()) {
                return Ok((response, room));
            }
            turn = turn.or_else(|| broker.overdraft.try_acquire().ok());
            // The response to a change cannot be made again. Its request, or the memory of its consumer group, limits its size.
            if turn.is_some() || has_effect {
                let room = self.book(response.len(), turn);
                return Ok((response, room));
            }
            // A waiting response would keep the memory that the node lacks. So it is made again in its turn.
            drop(response);
            turn = tokio::select! {
                biased;
                turn = broker.overdraft.acquire() => turn.ok(),
                () = until_closed(&mut self.stream, &hurry) => return Err(End::Closed),
            };
        }
    }

    /// Returns `None` if the bytes exceed the caller's share, even without its cursors. A small message always has room.
    fn book_in_share(&mut self, bytes: usize) -> Option<Room<'a>> {
        if bytes <= EACH_BYTES {
            return Some(self.book(bytes, None));
        }
        let held = self.account.hold(bytes).or_else(|| {
            self.fetcher.close_all();
            self.account.hold(bytes)
        })?;
        Some(Room { _held: held, _turn: None })
    }

    fn book(&self, bytes: usize, turn: Option<SemaphorePermit<'a>>) -> Room<'a> {
        Room { _held: self.account.hold_unchecked(bytes), _turn: turn }
    }

    async fn send(&mut self, response: &[u8]) -> Result<(), End> {
        for piece in response.chunks(PIECE_BYTES) {
            timeout(TRANSFER_TIMEOUT, self.stream.write_all(piece)).await??;
        }
        Ok(timeout(TRANSFER_TIMEOUT, self.stream.flush()).await??)
    }
}

/// Notices that the caller has left during a long request. Notifies `hurry` if a `FindCoordinator` waits behind that request.
///
/// librdkafka needs that answer within its `retry.backoff.ms`. A later one fails the commit that it is retrying, so it drops the new
/// coordinator and asks again, behind the next long poll.
async fn until_closed(stream: &mut Stream, hurry: &Notify) {
    let earliest = Instant::now() + CHECK_INTERVAL;
    let next = stream.fill_buf().await.unwrap_or_default();
    if next.is_empty() {
        return sleep_until(earliest).await;
    }
    if request::is_find_coordinator(next) {
        hurry.notify_one();
    }
    std::future::pending().await
}

async fn answer(
    view: View<'_>,
    fetcher: &mut Fetcher,
    hurry: &Notify,
    request: Request<'_>,
    out: &mut Response,
) -> Result<(), End> {
    match request {
        Request::ApiVersions(code) => metadata::versions(code, out),
        Request::Metadata(topics) => metadata::topics(view, topics, out).await,
        Request::FindCoordinator(group) => members::find_coordinator(view, group, out).await,
        Request::ListOffsets(times) => seek::answer(view, times, out).await,
        Request::OffsetForLeaderEpoch(asked) => epochs::answer(view, asked, out).await,
        Request::Fetch(fetch) => fetcher.answer(view, fetch, hurry, out).await,
        Request::OffsetCommit { from, offsets } => commits::commit(view, from, offsets, out).await,
        Request::OffsetFetch { group, partitions } => commits::look_up(view, group, partitions, out).await,
        Request::DeleteGroups(groups) => commits::delete(view, groups, out).await,
        // This producer reads no response. Kafka, too, tells it of a failure by closing the connection.
        Request::Produce { acks: 0, .. } => {
            return Err(End::Rejected(Rejection::Denied, refusals::ONLY_READING));
        }
        Request::Produce { partitions, .. } => refusals::produce(partitions, out),
        // Stream processors ask for an id even if they never write. The refusal of a write has room for its reason.
        Request::InitProducerId => _ = out.throttle(0).code(Code::None).i64(0).i16(0),
        Request::CreateTopics(names) => refusals::create_topics(view, names, out),
        Request::JoinGroup(join) => members::join(view, join, out).await,
        Request::SyncGroup { from, assignments } => members::sync(view, from, assignments, out).await,
        Request::Heartbeat(from) => members::heartbeat(view, from, out).await,
        Request::LeaveGroup { group, member } => members::leave(view, group, member, out).await,
        Request::OtherGroupProtocol => refusals::group_protocol(out),
        Request::ListGroups => describe::list(view, out).await,
        Request::DescribeGroups(ids) => describe::describe(view, ids, out).await,
        Request::DescribeConfigs(resources) => configs::describe(view, resources, out).await,
    }
    Ok(())
}
