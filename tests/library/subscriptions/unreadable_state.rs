//! A subscriber whose build cannot read the state gets neither a wrong state nor a gap.

use std::cell::Cell;
use std::io;

use lovebird::testing::Cluster;
use lovebird::{Context, Event, Snapshot, StateMachine, SubscribeError};

thread_local! {
    /// Number of bytes that the next `read` on this thread takes. Only the subscriber reads on the test's thread.
    static READ_BYTES: Cell<usize> = const { Cell::new(8) };
}

#[derive(Default)]
struct Total(u64);

impl Snapshot for Total {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&self.0.to_le_bytes())
    }

    fn read(_version: u32, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut bytes = [0; 16];
        input.read_exact(&mut bytes[..READ_BYTES.replace(8)])?;
        Ok(Total(u128::from_le_bytes(bytes) as u64))
    }
}

impl StateMachine for Total {
    type Command = u64;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = Total;

    fn apply(&mut self, _: &Context, number: u64) {
        self.0 += number;
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _version: u32) -> Total {
        Total(self.0)
    }

    fn restore(&mut self, _version: u32, total: Total) {
        *self = total;
    }
}

#[tokio::test(start_paused = true)]
async fn a_state_that_is_too_short_or_too_long_is_an_error_and_is_fetched_again() {
    let cluster = Cluster::start(1, Total::default).await;
    let client = cluster.client();
    client.propose(1000).await.unwrap();
    for bytes in [9, 1] {
        let mut subscription = client.subscribe_with_state();
        READ_BYTES.set(bytes);
        let first = subscription.next().await;
        assert!(matches!(first, Err(SubscribeError::Codec { .. })), "{first:?}");
        client.propose(0).await.unwrap();
        let second = subscription.next().await;
        assert!(matches!(second, Ok(Event::State { snapshot: Total(1000), .. })), "{second:?}");
    }
}
