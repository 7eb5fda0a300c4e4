//! A server that receives the requests of a webhook.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::Value;

/// Ends when it is dropped.
pub struct Receiver {
    address: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// The elements of all arrays that were answered with 2xx.
    accepted: Mutex<Vec<Value>>,
    /// The lines before the body of the last request, in lower case.
    head: Mutex<String>,
    status: Mutex<u16>,
    has_ended: AtomicBool,
}

impl Receiver {
    pub fn start() -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver =
            Receiver { address: listener.local_addr().unwrap().to_string(), shared: Arc::default() };
        receiver.answer(204);
        let shared = receiver.shared.clone();
        std::thread::spawn(move || {
            for stream in
                listener.incoming().take_while(|_| !shared.has_ended.load(Ordering::Relaxed)).flatten()
            {
                // The sender may be killed at any moment.
                serve(&stream, &shared);
            }
        });
        receiver
    }

    pub fn url(&self) -> String {
        format!("http://{}/hook?a=1&b=2", self.address)
    }

    /// Sets the status of the next responses. With 0, the server takes each request, but breaks the connection instead of answering.
    pub fn answer(&self, status: u16) {
        *self.shared.status.lock().unwrap() = status;
    }

    pub fn accepted(&self) -> Vec<Value> {
        self.shared.accepted.lock().unwrap().clone()
    }

    pub fn last_head(&self) -> String {
        self.shared.head.lock().unwrap().clone()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.shared.has_ended.store(true, Ordering::Relaxed);
        drop(TcpStream::connect(&self.address));
    }
}

fn serve(mut stream: &TcpStream, shared: &Shared) -> Option<()> {
    stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head = lines.collect::<Vec<_>>().join("\n").to_lowercase();
    let mut body =
        vec![0; head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?];
    reader.read_exact(&mut body).ok()?;
    *shared.head.lock().unwrap() = head;
    let status = *shared.status.lock().unwrap();
    if matches!(status, 0 | 200..300) {
        shared.accepted.lock().unwrap().extend(serde_json::from_slice::<Vec<Value>>(&body).unwrap());
    }
    let text = if status == 204 { "" } else { "<b>later</b>" };
    let response = format!(
        "HTTP/1.1 {status} X\r\nlocation: /\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{text}",
        text.len()
    );
    (status != 0).then(|| stream.write_all(response.as_bytes()).ok())?
}
