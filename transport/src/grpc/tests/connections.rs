//! Tests of the connection limit.

use futures_util::FutureExt;
use lovebird_core::ports::runtime::Instant;
use tokio::io::AsyncReadExt;

use super::super::connection_limit::Registry;
use super::*;
use crate::limits::FIRST_CALL_TIMEOUT;

async fn connect(address: &str, count: usize) -> Vec<TcpStream> {
    join_all((0..count).map(|_| TcpStream::connect(address))).await.into_iter().map(Result::unwrap).collect()
}

/// Waits until the server has closed a connection.
async fn closed(connection: &mut TcpStream) {
    let mut bytes = Vec::new();
    // Reading from a closed connection may return an error. The test accepts that.
    let _ = soon(connection.read_to_end(&mut bytes)).await;
}

#[tokio::test]
async fn idle_connections_make_room_for_whoever_calls() {
    let mut sockets = Sockets::new();
    let (script, _events) = Script::new(Behavior::Answer);
    let address = sockets.start(script).await;
    let proxy = sockets.transport.endpoint(&address);
    soon(proxy.status(1)).await.unwrap();
    let mut stream = soon(proxy.append(route(), pending().boxed())).await.unwrap();
    let mut idle = connect(&address, 5 * CONNECTIONS).await;
    // The server closes the oldest connections first.
    for connection in &mut idle[..4 * CONNECTIONS] {
        closed(connection).await;
    }
    let other = GrpcTransport::new().endpoint(&address);
    soon(other.status(2)).await.unwrap();
    // Connections with an open call stay open.
    assert!(stream.next().now_or_never().is_none());
    soon(proxy.status(3)).await.unwrap();
}

#[tokio::test]
async fn a_connection_on_which_nobody_calls_is_closed() {
    let mut sockets = Sockets::new();
    let (script, _events) = Script::new(Behavior::Answer);
    let address = sockets.start(script).await;
    let begun = Instant::now();
    closed(&mut connect(&address, 1).await[0]).await;
    assert!(begun.until(Instant::now()) >= FIRST_CALL_TIMEOUT);
}

#[tokio::test]
async fn if_each_connection_has_a_call_open_another_one_stays_only_if_it_is_a_nodes() {
    let (script, _events) = Script::new(Behavior::Answer);
    let endpoint: Arc<dyn Endpoint> = script;
    let registry = Registry::new(2);
    let enter = || {
        let place = registry.enter(&endpoint).unwrap();
        let call = place.caller.call().unwrap();
        (place, call)
    };
    let _busy = [enter(), enter()];
    let (node, _call) = enter();
    node.caller.account.trust();
    let (client, _call) = enter();
    let closed = select(node.caller.clone().closed().boxed(), client.caller.clone().closed().boxed());
    assert!(matches!(soon(closed).await, Either::Right(_)), "the connection of the node is closed");
}
