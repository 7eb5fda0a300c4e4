//! Fills a port with new connections, and sees which of them it closes.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;

use super::*;

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(100);

/// Reports each rejection.
struct Reporter(mpsc::UnboundedSender<Rejection>);

impl Port for Reporter {
    type Arrival = Greeted;

    async fn identify(&self, new: NewConnection) -> io::Result<Greeted> {
        new.greet(None, Audience::Http).await
    }

    fn reject(&self, reason: Rejection, _: &str) {
        self.0.send(reason).unwrap();
    }
}

/// Two silent callers fill a port, and a third one speaks. Returns the silent ones, and what is rejected before the third is admitted.
async fn crowd(when_full: WhenFull, timeout: Duration) -> ([TcpStream; 2], Vec<Rejection>, impl Sized) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let silent = [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
    let mut third = TcpStream::connect(address).await.unwrap();
    third.write_all(b"GET").await.unwrap();

    let (sender, mut rejected) = mpsc::unbounded_channel();
    let limits = Limits { new_max: 2, timeout, when_full };
    let mut admission = Admission::new(listener, Arc::new(Reporter(sender)), limits);
    let greeted = admission.next(0).await;
    assert_eq!(greeted.address, third.local_addr().unwrap());
    assert_eq!(greeted.first_bytes, b"GET");
    (silent, std::iter::from_fn(|| rejected.try_recv().ok()).collect(), admission)
}

#[tokio::test]
async fn a_full_port_closes_its_oldest_connection_once_that_is_old_enough() {
    let begun = Instant::now();
    let ([mut oldest, younger], rejected, _port) = crowd(WhenFull::CloseOldest(SHORT), LONG).await;
    assert!(begun.until(Instant::now()) >= SHORT);
    assert_eq!(rejected, [Rejection::Connections]);
    assert_eq!(oldest.read(&mut [0]).await.unwrap(), 0);
    assert_eq!(younger.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_caller_who_has_spoken_is_not_closed_because_its_task_is_late() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut caller = TcpStream::connect(address).await.unwrap();
    caller.write_all(b"GET").await.unwrap();
    let (stream, from) = listener.accept().await.unwrap();
    stream.readable().await.unwrap();

    let (sender, mut rejected) = mpsc::unbounded_channel();
    let limits = Limits { new_max: 2, timeout: LONG, when_full: WhenFull::CloseOldest(SHORT) };
    let mut admission = Admission::new(listener, Arc::new(Reporter(sender)), limits);
    // Nothing yields between these two steps, so the connection's task has not run yet.
    admission.begin(NewConnection::new(stream, from), 0).await;
    admission.make_room();

    let greeted = runtime::timeout(LONG, admission.next(0)).await.unwrap();
    assert_eq!(greeted.first_bytes, b"GET");
    assert!(rejected.try_recv().is_err());
}

#[tokio::test]
async fn a_port_that_closes_none_admits_the_next_caller_after_a_timeout() {
    let (_silent, rejected, _port) = crowd(WhenFull::Wait, SHORT).await;
    assert_eq!(rejected.first(), Some(&Rejection::Timeout));
    assert!(!rejected.contains(&Rejection::Connections));
}

#[test]
fn a_crowd_does_not_push_out_a_slow_handshake() {
    assert_eq!(oldest_of_largest_group(["handshake", "silent", "other", "silent"].iter()), Some(1));
    assert_eq!(oldest_of_largest_group(["b", "a", "c"].iter()), Some(0));
}
