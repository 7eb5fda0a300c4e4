//! Tests of the connection limit.

use futures_util::FutureExt;
use lovebird_core::ports::runtime::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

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
    let _ = in_time(connection.read_to_end(&mut bytes)).await;
}

#[tokio::test]
async fn idle_connections_are_closed_to_accept_new_ones() {
    let mut sockets = Sockets::new();
    let (script, _events) = ScriptedNode::new(Behavior::Answer);
    let address = sockets.start(script).await;
    let proxy = sockets.transport.endpoint(&address);
    in_time(proxy.status(1)).await.unwrap();
    let mut stream = in_time(proxy.append(route(), pending().boxed())).await.unwrap();
    let mut idle = connect(&address, 5 * CONNECTIONS).await;
    for connection in &mut idle {
        connection.write_all(b"PRI").await.unwrap();
    }
    // The server closes the oldest connections first.
    for connection in &mut idle[..4 * CONNECTIONS] {
        closed(connection).await;
    }
    let other = GrpcTransport::new().endpoint(&address);
    in_time(other.status(2)).await.unwrap();
    // Connections with an open call stay open.
    assert!(stream.next().now_or_never().is_none());
    in_time(proxy.status(3)).await.unwrap();
}

#[tokio::test]
async fn a_connection_on_which_nobody_calls_is_closed() {
    let mut sockets = Sockets::new();
    let (script, _events) = ScriptedNode::new(Behavior::Answer);
    let address = sockets.start(script).await;
    let begun = Instant::now();
    let mut connections = connect(&address, 2).await;
    connections[0].write_all(b"PRI").await.unwrap();
    join_all(connections.iter_mut().map(closed)).await;
    assert!(begun.until(Instant::now()) >= FIRST_CALL_TIMEOUT);
}

#[tokio::test]
async fn only_peers_may_exceed_the_connection_limit() {
    let (script, _events) = ScriptedNode::new(Behavior::Answer);
    let endpoint: Arc<dyn Endpoint> = script;
    let registry = Registry::new(2);
    let register = || {
        let registration = registry.register(&endpoint, Ok(Default::default())).unwrap();
        let call = registration.remote.call().unwrap();
        (registration, call)
    };
    let _busy = [register(), register()];
    let (node, _call) = register();
    node.remote.account.trust();
    let (client, _call) = register();
    let closed = select(node.remote.clone().closed().boxed(), client.remote.clone().closed().boxed());
    assert!(matches!(in_time(closed).await, Either::Right(_)), "the connection of the node is closed");
}

#[tokio::test]
async fn one_certificate_cannot_take_all_connections() {
    use lovebird_core::ports::access::{Caller, CallerRole};

    let endpoint: Arc<dyn Endpoint> = ScriptedNode::new(Behavior::Answer).0;
    let registry = Registry::new(3);
    let register = |name| registry.register(&endpoint, Ok(Caller::new(CallerRole::Client, name))).unwrap();
    let greedy = ["greedy"; 3].map(register);
    let _calls = greedy.each_ref().map(|connection| connection.remote.call());
    let (honest, _more) = (register("honest"), register("greedy"));
    assert!(greedy[0].remote.clone().closed().now_or_never().is_some());
    assert!(honest.remote.clone().closed().now_or_never().is_none());
}

/// The server runs on the test's thread, so it accepts nothing during the blocking calls.
#[tokio::test]
async fn hundreds_of_clients_connect_while_the_server_is_busy() {
    let mut sockets = Sockets::new();
    let (script, _events) = ScriptedNode::new(Behavior::Answer);
    let address = sockets.start(script).await;
    in_time(sockets.transport.endpoint(&address).status(1)).await.unwrap();
    for _ in 0..300 {
        std::net::TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_secs(10)).unwrap();
    }
}
