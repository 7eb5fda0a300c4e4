//! Free ports.

use std::sync::atomic::{AtomicU16, Ordering};

use tokio::net::TcpSocket;

/// The first port of the range. The range is below the ports that systems use for outgoing connections. Otherwise such a connection could
/// take a node's port while the node is down.
const FIRST: u16 = 10_000;
const COUNT: u16 = 20_000;

static NEXT: AtomicU16 = AtomicU16::new(0);

/// Returns a port on which nobody listens, and which this test binary has not used before.
pub fn free() -> u16 {
    free_range(1)
}

/// Returns a loopback address with a [`free`] port.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free())
}

/// The probe does not listen. A process that another test is just starting has a copy of it, and would hold the port meanwhile.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().unwrap();
    probe.set_reuseaddr(true).unwrap();
    probe.bind(([127, 0, 0, 1], port).into()).is_ok()
}

/// Returns the first of `count` free ports in a row.
pub fn free_range(count: u16) -> u16 {
    // Test binaries that run at the same time start at different ports.
    let start = (std::process::id().wrapping_mul(97) % u32::from(COUNT)) as u16;
    for _ in 0..COUNT {
        let offset = (start + NEXT.fetch_add(count, Ordering::Relaxed) % COUNT) % COUNT;
        let ports = FIRST + offset..FIRST + offset + count;
        if ports.clone().all(is_free) {
            return ports.start;
        }
    }
    panic!("no {count} free ports in a row from {FIRST} to {}", FIRST + COUNT);
}
