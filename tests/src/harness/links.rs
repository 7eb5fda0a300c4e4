//! Links between nodes that a test can cut in one direction.
//!
//! Each node connects to each peer through a small proxy. The node gets the proxy's address instead of the peer's address. While a link is
//! cut, its proxy holds all bytes. When the link is healed, these bytes arrive. TCP does the same on a real network, because it sends lost
//! packets again.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};

use super::cluster::Cluster;

/// All links of a cluster.
pub struct Links {
    /// Each key contains two nodes: the node that opens the connections, and the node that accepts them.
    proxies: BTreeMap<(u64, u64), Proxy>,
}

impl Links {
    /// Puts a proxy between every two nodes of a cluster that is not started yet.
    pub fn new(cluster: &mut Cluster) -> Links {
        let rafts: Vec<(u64, String)> =
            cluster.nodes.iter().map(|node| (node.id, node.raft.clone())).collect();
        let mut proxies = BTreeMap::new();
        for node in &mut cluster.nodes {
            for (peer, address) in &mut node.peers {
                if *peer != node.id {
                    let target = rafts.iter().find(|(id, _)| id == peer).unwrap().1.parse().unwrap();
                    let proxy = Proxy::start(target);
                    *address = proxy.address.to_string();
                    proxies.insert((node.id, *peer), proxy);
                }
            }
        }
        Links { proxies }
    }

    /// Cuts the link: from now on, the proxy holds everything that `from` sends to `to`.
    pub fn cut(&self, from: u64, to: u64) {
        self.set(from, to, State::Held);
    }

    /// Heals the link from `from` to `to`. The held bytes arrive first.
    pub fn heal(&self, from: u64, to: u64) {
        self.set(from, to, State::Open);
    }

    /// Heals all links.
    pub fn heal_all(&self) {
        for (from, to) in self.proxies.keys() {
            self.heal(*from, *to);
        }
    }

    fn set(&self, from: u64, to: u64, state: State) {
        // The node `from` sends two kinds of data to the node `to`: requests on connections that `from` opened, and answers on connections
        // that `to` opened.
        self.proxies[&(from, to)].requests.set(state);
        self.proxies[&(to, from)].answers.set(state);
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Held,
    Closed,
}

/// Lets bytes pass in one direction, or holds them.
struct Valve {
    state: Mutex<State>,
    changed: Condvar,
}

impl Valve {
    fn new() -> Arc<Valve> {
        Arc::new(Valve { state: Mutex::new(State::Open), changed: Condvar::new() })
    }

    fn set(&self, state: State) {
        *self.state.lock().unwrap() = state;
        self.changed.notify_all();
    }

    /// Waits while bytes are held. Returns false if the valve is closed for ever.
    fn pass(&self) -> bool {
        let state =
            self.changed.wait_while(self.state.lock().unwrap(), |state| *state == State::Held).unwrap();
        *state == State::Open
    }
}

/// Listens at `address` and forwards connections to its target.
struct Proxy {
    address: SocketAddr,
    requests: Arc<Valve>,
    answers: Arc<Valve>,
    streams: Arc<Mutex<Vec<TcpStream>>>,
    accepting: Option<JoinHandle<()>>,
}

impl Proxy {
    fn start(target: SocketAddr) -> Proxy {
        // The system chooses the port. A port from `ports::free` may stay busy for a moment, if another test has just forked a process.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (requests, answers) = (Valve::new(), Valve::new());
        let streams = Arc::new(Mutex::new(Vec::new()));
        let accepting = thread::spawn({
            let (requests, answers, streams) = (requests.clone(), answers.clone(), streams.clone());
            move || {
                for client in listener.incoming() {
                    // The proxy has been dropped. `drop` opened this connection only to wake this thread.
                    if *requests.state.lock().unwrap() == State::Closed {
                        return;
                    }
                    // If the target node is not running, the proxy closes the client's connection.
                    let (Ok(client), Ok(server)) = (client, TcpStream::connect(target)) else { continue };
                    for stream in [&client, &server] {
                        stream.set_nodelay(true).unwrap();
                        streams.lock().unwrap().push(stream.try_clone().unwrap());
                    }
                    pump(client.try_clone().unwrap(), server.try_clone().unwrap(), requests.clone());
                    pump(server, client, answers.clone());
                }
            }
        });
        Proxy { address, requests, answers, streams, accepting: Some(accepting) }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.requests.set(State::Closed);
        self.answers.set(State::Closed);
        for stream in self.streams.lock().unwrap().drain(..) {
            // An error means that the stream is closed already.
            let _ = stream.shutdown(Shutdown::Both);
        }
        if TcpStream::connect(self.address).is_ok()
            && let Some(accepting) = self.accepting.take()
        {
            // If the accepting thread has panicked, the link does not work, and the test fails anyway. So the panic can be ignored here.
            let _ = accepting.join();
        }
    }
}

/// Copies bytes from `from` to `to` while `valve` is open. The thread ends when one of the two connections is closed.
fn pump(mut from: TcpStream, mut to: TcpStream, valve: Arc<Valve>) {
    thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            if !valve.pass() || to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        for stream in [from, to] {
            let _ = stream.shutdown(Shutdown::Both);
        }
    });
}
