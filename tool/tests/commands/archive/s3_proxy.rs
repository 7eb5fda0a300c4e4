//! A proxy on loopback in front of an S3 server, which disturbs the first write of each object.
//!
//! It also refuses a write without a checksum, as Amazon does in a bucket with Object Lock.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

#[derive(Clone, Copy)]
enum Hiccup {
    /// The connection ends before the server has the request.
    LostRequest,
    /// The answer is 409, and nothing is stored.
    Conflict,
    /// The object is stored, and the connection ends.
    LostReply,
    /// The object is stored, and the answer is 500.
    ServerError,
    /// The object is stored, and no answer comes.
    Silence,
}

const HICCUPS: [Hiccup; 5] =
    [Hiccup::LostRequest, Hiccup::Conflict, Hiccup::LostReply, Hiccup::ServerError, Hiccup::Silence];

/// The number of `PUT` requests for each path.
type Writes = Mutex<BTreeMap<String, usize>>;

pub(super) struct Proxy {
    pub(super) address: String,
    pub(super) writes: Arc<Writes>,
}

impl Proxy {
    /// The proxy runs until the process of the tests ends.
    pub(super) fn start(server: String) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Proxy { address: listener.local_addr().unwrap().to_string(), writes: Arc::default() };
        let writes = proxy.writes.clone();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                let writes = writes.clone();
                thread::spawn(move || serve(&client, &server, &writes));
            }
        });
        proxy
    }
}

/// Serves one request, after which the connection ends.
fn serve(mut client: &TcpStream, server: &str, writes: &Writes) -> io::Result<()> {
    let (head, body) = read_request(client)?;
    let empty = |status| format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    if head.starts_with("PUT ") && !head.contains("\r\nx-amz-checksum-") {
        return client.write_all(empty("400 Bad Request").as_bytes());
    }
    let hiccup = head.strip_prefix("PUT ").and_then(|rest| {
        let mut writes = writes.lock().unwrap();
        let next = HICCUPS[writes.len() % HICCUPS.len()];
        let count = writes.entry(rest.split(' ').next()?.to_owned()).or_default();
        *count += 1;
        (*count == 1).then_some(next)
    });
    let mut reply = Vec::new();
    if !matches!(hiccup, Some(Hiccup::LostRequest | Hiccup::Conflict)) {
        let mut server = TcpStream::connect(server)?;
        server.write_all(&[head.as_bytes(), b"connection: close\r\n\r\n", &body].concat())?;
        server.read_to_end(&mut reply)?;
    }
    match hiccup {
        None => client.write_all(&reply),
        Some(Hiccup::LostRequest | Hiccup::LostReply) => Ok(()),
        Some(Hiccup::Conflict) => client.write_all(empty("409 Conflict").as_bytes()),
        Some(Hiccup::ServerError) => client.write_all(empty("500 Internal Server Error").as_bytes()),
        Some(Hiccup::Silence) => io::copy(&mut client, &mut io::sink()).map(drop),
    }
}

/// Returns the head without its empty line, and the body.
fn read_request(client: &TcpStream) -> io::Result<(String, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    head.truncate(head.len() - 2);
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    Ok((head, body))
}
