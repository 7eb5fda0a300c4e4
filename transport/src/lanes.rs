//! Chooses the connection for each call to one node, so that an unread stream holds up nothing else.
//!
//! A stream's window is its *credit*: the node sends no more than the reader has room for. [Bulk streams](Method::is_bulk) may stay unread
//! for any time. So a connection takes only as many of them as leave room in its own window, even if all their credits are used up:
//!
//! | connection | carries | bulk streams |
//! |---|---|---|
//! | the main one of a client | all calls | up to [`MAIN_BULK_STREAMS_MAX`] |
//! | the main one of a node | consensus, and forwarded calls | none, so that consensus shares no window and no queue with them |
//! | a further one, while it is needed | nothing else | up to [`BULK_STREAMS_MAX`] |
//!
//! No connection gets more calls than its server allows. So a host with a low limit gets several main connections.

use std::sync::{Arc, Mutex, Weak};

use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::access::Action;
use lovebird_core::ports::transport::calls::Method;

use crate::limits::{
    BULK_STREAM_WINDOW_BYTES, BULK_STREAMS_MAX, CONNECTION_WINDOW_BYTES, MAIN_BULK_STREAMS_MAX,
    STREAM_WINDOW_BYTES,
};
use crate::sync::lock;

/// How many bytes of replies may be unread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Windows {
    pub(crate) stream: u32,
    pub(crate) connection: u32,
}

const MAIN: Windows = Windows { stream: STREAM_WINDOW_BYTES, connection: CONNECTION_WINDOW_BYTES };

/// The window of one more stream is left for the replies that open streams.
const BULK: Windows = Windows {
    stream: BULK_STREAM_WINDOW_BYTES,
    connection: BULK_STREAM_WINDOW_BYTES * (BULK_STREAMS_MAX as u32 + 1),
};

/// The connections to one node.
#[derive(Debug)]
pub(crate) struct Lanes<C>(Mutex<Open<C>>);

#[derive(Debug)]
struct Open<C> {
    /// Each call has a clone of one of them.
    main: Vec<Arc<C>>,
    /// Each bulk stream on the main connection has a clone.
    guests: Arc<()>,
    carries_consensus: bool,
    /// Each stream has a strong pointer.
    bulk: Vec<Weak<C>>,
}

/// A call's place on a connection. Keep it as long as the call lasts.
pub(crate) struct Ticket<C> {
    pub(crate) connection: Arc<C>,
    _guest: Option<Arc<()>>,
}

impl<C> Default for Lanes<C> {
    fn default() -> Self {
        let open =
            Open { main: Vec::new(), guests: Arc::default(), carries_consensus: false, bulk: Vec::new() };
        Lanes(Mutex::new(open))
    }
}

impl<C> Lanes<C> {
    /// Finds the connection for a call, or creates it with `connect`. The server allows `streams_max` calls on each.
    pub(crate) fn choose(
        &self,
        method: &Method,
        streams_max: usize,
        connect: impl FnOnce(Windows) -> C,
    ) -> Ticket<C> {
        let mut open = lock(&self.0);
        open.carries_consensus |= method.action == Action::Replicate;
        let is_bulk = method.is_bulk() && !planted::is(Bug::ShareOneWindow);
        if !is_bulk || (!open.carries_consensus && Arc::strong_count(&open.guests) <= MAIN_BULK_STREAMS_MAX) {
            let with_room = open.main.iter().find(|main| Arc::strong_count(main) <= streams_max).cloned();
            let connection = with_room.unwrap_or_else(|| {
                let connection = Arc::new(connect(MAIN));
                open.main.push(connection.clone());
                connection
            });
            return Ticket { connection, _guest: is_bulk.then(|| open.guests.clone()) };
        }
        open.bulk.retain(|lane| lane.strong_count() > 0);
        let with_room =
            open.bulk.iter().filter(|lane| lane.strong_count() < BULK_STREAMS_MAX.min(streams_max));
        let connection = with_room.filter_map(Weak::upgrade).next().unwrap_or_else(|| {
            let connection = Arc::new(connect(BULK));
            open.bulk.push(Arc::downgrade(&connection));
            connection
        });
        Ticket { connection, _guest: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(lanes: &Lanes<Windows>, path: &str) -> Ticket<Windows> {
        lanes.choose(&Method::at(path).unwrap(), usize::MAX, |windows| windows)
    }

    #[test]
    fn the_credits_of_unread_streams_never_fill_a_connection() {
        let lanes = Lanes::default();
        let tickets: Vec<_> = (0..2_500).map(|_| call(&lanes, "Clients/Subscribe")).collect();
        let connections = tickets.chunk_by(|a, b| Arc::ptr_eq(&a.connection, &b.connection));
        assert_eq!(connections.clone().map(<[_]>::len).collect::<Vec<_>>(), [4, 1_000, 1_000, 496]);
        for streams in connections {
            assert!(streams.len() as u32 * streams[0].connection.stream < streams[0].connection.connection);
        }
        drop(tickets);
        assert_eq!(*call(&lanes, "Clients/Subscribe").connection, MAIN);
    }

    #[test]
    fn no_connection_gets_more_calls_than_its_server_allows() {
        for (path, expected) in
            [("Peers/Append", &[200, 200, 50][..]), ("Clients/Subscribe", &[4, 200, 200, 46])]
        {
            let lanes = Lanes::default();
            let call = |_| lanes.choose(&Method::at(path).unwrap(), 200, |windows| windows);
            let tickets: Vec<_> = (0..450).map(call).collect();
            let connections = tickets.chunk_by(|a, b| Arc::ptr_eq(&a.connection, &b.connection));
            assert_eq!(connections.map(<[_]>::len).collect::<Vec<_>>(), expected, "{path}");
        }
    }

    #[test]
    fn consensus_shares_no_connection_with_bulk_data() {
        let lanes = Lanes::default();
        for (path, windows) in [("Peers/Snapshot", BULK), ("Peers/Vote", MAIN), ("Clients/Subscribe", BULK)] {
            assert_eq!(*call(&lanes, path).connection, windows, "{path}");
        }
    }
}
