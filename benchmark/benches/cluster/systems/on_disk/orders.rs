//! What a node does on the benchmark's orders. hiqlite's node includes this file too, and `hashicorp/main.go` repeats it in Go.
//! So all systems get the same load.
//!
//! Orders come on standard input, and answers go to standard output. Each is one line, and an answer consists of numbers.
//!
//! | order | answer |
//! |---|---|
//! | `leads` | 1 if this node leads three voters or more, or else 0 |
//! | `create` | empty, once the table exists |
//! | `await ID` | empty, once this node's own database has that row |
//! | `count` | the rows in this node's own database |
//! | `insert FIRST_ID CALLERS WARM_UP_MS TIME_MS` | the next free id, and the nanoseconds of each insert that has ended within the time |

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt, BufReader};

pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) const CREATE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, value BLOB NOT NULL)";
pub(crate) const INSERT: &str = "INSERT INTO t(id, value) VALUES (?, ?)";
pub(crate) const SELECT: &str = "SELECT value FROM t WHERE id = ?";
pub(crate) const COUNT: &str = "SELECT count(*) AS n FROM t";

/// Size of the value of a single insert.
pub(crate) const VALUE_BYTES: usize = 100;

/// A node, seen from inside its process.
pub(crate) trait LocalNode: Send + Sync + 'static {
    async fn leads(&self) -> Outcome<bool>;
    async fn create(&self) -> Outcome<()>;
    async fn has(&self, id: u64) -> Outcome<bool>;
    async fn count(&self) -> Outcome<u64>;
    fn insert(&self, id: u64, value: Vec<u8>) -> impl Future<Output = Outcome<()>> + Send;
}

/// Follows orders until standard input ends.
pub(crate) async fn follow(node: Arc<impl LocalNode>) -> Outcome<()> {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let (order, numbers) = line.split_once(' ').unwrap_or((&line, ""));
        let answer = match (order, &parse(numbers)?[..]) {
            ("leads", []) => vec![node.leads().await?.into()],
            ("create", []) => node.create().await.map(|()| Vec::new())?,
            ("await", &[id]) => {
                while !node.has(id).await? {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Vec::new()
            }
            ("count", []) => vec![node.count().await?],
            ("insert", &[first_id, callers, warm_up_ms, time_ms]) => {
                let from = Instant::now() + Duration::from_millis(warm_up_ms);
                insert(&node, first_id, callers, from, from + Duration::from_millis(time_ms)).await?
            }
            _ => return Err(format!("unknown order: {line}").into()),
        };
        println!("{}", answer.iter().map(u64::to_string).collect::<Vec<_>>().join(" "));
    }
    Ok(())
}

/// The numbers of an order or of an answer.
pub(crate) fn parse(numbers: &str) -> Outcome<Vec<u64>> {
    numbers.split_whitespace().map(|number| Ok(number.parse()?)).collect()
}

/// An incompressible value for a single insert.
pub(crate) fn value(id: u64) -> Vec<u8> {
    let (mut value, mut noise) = (vec![0; VALUE_BYTES], !id);
    for piece in value.chunks_mut(8) {
        noise = (noise ^ (noise >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        piece.copy_from_slice(&noise.to_le_bytes()[..piece.len()]);
    }
    value
}

async fn insert(
    node: &Arc<impl LocalNode>,
    first_id: u64,
    callers: u64,
    from: Instant,
    until: Instant,
) -> Outcome<Vec<u64>> {
    let next_id = Arc::new(AtomicU64::new(first_id));
    let start_caller = |_| {
        let (node, next_id) = (node.clone(), next_id.clone());
        tokio::spawn(async move {
            let mut latencies_ns = Vec::new();
            loop {
                let (id, begun) = (next_id.fetch_add(1, Ordering::Relaxed), Instant::now());
                node.insert(id, value(id)).await?;
                match Instant::now() {
                    now if now >= until => return Outcome::Ok(latencies_ns),
                    now if now >= from => latencies_ns.push((now - begun).as_nanos() as u64),
                    _ => {}
                }
            }
        })
    };
    let mut answer = Vec::new();
    for caller in (0..callers).map(start_caller).collect::<Vec<_>>() {
        answer.extend(caller.await??);
    }
    answer.insert(0, next_id.load(Ordering::Relaxed));
    Ok(answer)
}
