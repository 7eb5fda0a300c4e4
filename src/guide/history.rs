//! Page 14: what happened at 3 a.m.? Look at past states, follow events, and find replicas that differ.
//!
//! A snapshot and the log after it determine every later state. So a node can *replay*: it starts a second state machine from a snapshot,
//! and applies the records up to any log index. Everything on this page builds on that.
//!
//! # Prepare your service
//!
//! ```no_run
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! # fn main() {
//! // The first line of `main`. It gives your program the command `history`.
//! lovebird::history::command(Jobs::default);
//!
//! // Keep a week of history, but no more than 10 GiB.
//! let builder = lovebird::NodeBuilder::new(Jobs::default).keep(Duration::from_secs(7 * 24 * 3600), 10 << 30, u64::MAX);
//! # }
//! ```
//!
//! Without [`keep`](crate::NodeBuilder::keep), the history begins at a node's newest snapshot. On a busy cluster, that may be a second ago.
//!
//! # The stock is negative
//!
//! This incident uses the arithmetic example. To follow it, build the programs in Lovebird's repository, and start three nodes:
//!
//! ```sh
//! cargo build --example arithmetic && cargo build -p lovebird-tool
//! export PATH="$PWD/target/debug:$PWD/target/debug/examples:$PATH"
//! arithmetic --fresh &
//! ```
//!
//! These commands arrive during the night:
//!
//! ```text
//! $ curl -d 'stock+=500' http://127.0.0.1:8001/
//! {"index":1,"value":500}
//! $ curl -d 'cents+=73000001' http://127.0.0.1:8001/
//! {"index":2,"value":73000001}
//! $ curl -d 'stock-=20' http://127.0.0.1:8001/
//! {"index":3,"value":480}
//! $ curl -d 'stock*=0' http://127.0.0.1:8001/
//! {"index":4,"value":0}
//! $ curl -d 'stock-=3' http://127.0.0.1:8001/
//! {"index":5,"value":-3}
//! $ curl -d 'cents*=100' http://127.0.0.1:8001/
//! {"index":6,"value":7300000100}
//! ```
//!
//! In the morning, you know only that the stock is -3. `blame` finds the last record that has changed the answer to a query:
//!
//! ```text
//! $ arithmetic history blame stock --node 127.0.0.1:7001
//! record 5, 2026-12-26 03:04:10.118 UTC
//!   command  (name: "stock", operator: Subtract, operand: 3)
//!   reply    Ok(-3)
//! It has changed the answer from 0 to -3.
//! ```
//!
//! That sale is innocent: the stock was 0 already. Search again, up to the record before it:
//!
//! ```text
//! $ arithmetic history blame stock 4 --node 127.0.0.1:7001
//! record 4, 2026-12-26 03:00:02.541 UTC
//!   command  (name: "stock", operator: Multiply, operand: 0)
//!   reply    Ok(0)
//! It has changed the answer from 480 to 0.
//! ```
//!
//! So a job at 3 a.m. has multiplied the stock by 0. Look at the state before it, at the record's whole effect, and at all changes since:
//!
//! ```text
//! $ arithmetic history at 3 --node 127.0.0.1:7001
//! {
//!     "cents": 73000001,
//!     "stock": 480,
//! }
//! $ arithmetic history step 4 --node 127.0.0.1:7001
//! record 4, 2026-12-26 03:00:02.541 UTC
//!   command  (name: "stock", operator: Multiply, operand: 0)
//!   reply    Ok(0)
//!   @@ -1,4 +1,4 @@
//!    {
//!        "cents": 73000001,
//!   -    "stock": 480,
//!   +    "stock": 0,
//!    }
//! $ arithmetic history diff 3 last --node 127.0.0.1:7001
//! --- at 3
//! +++ at 6
//! @@ -1,4 +1,4 @@
//!  {
//! -    "cents": 73000001,
//! -    "stock": 480,
//! +    "cents": 7300000100,
//! +    "stock": -3,
//!  }
//! ```
//!
//! The debugger needs no running node. It also reads a data directory, or a file from `lovebird export`. And every client can ask a query
//! of a past state, with [`Read::AsOf`](crate::Read::AsOf). The example offers that as `at`:
//!
//! ```text
//! $ arithmetic history at 3 stock --data data/2
//! 480
//! $ curl 'http://127.0.0.1:8002/variables/stock?at=3'
//! {"index":3,"value":480}
//! ```
//!
//! A node notes that a record is committed only with its next write. So `--data` may warn that it leaves out the last record.
//!
//! Nothing can change the past. Repair the damage with a new command, here `stock+=480`. [`history`](crate::history) lists all commands of
//! the debugger.
//!
//! # The audit
//!
//! The next night is worse. A bit flips in the memory of node 3, in the variable `cents`. On Linux, you can do that yourself. Save this as
//! `flip.py`, and run `sudo python3 flip.py PID` with the process id that the example has printed for node 3:
//!
//! ```python
//! import sys
//! old, new = (value.to_bytes(8, sys.byteorder) for value in (7300000100, 7300000108))
//! memory = open(f"/proc/{sys.argv[1]}/mem", "r+b", buffering=0)
//! for line in open(f"/proc/{sys.argv[1]}/maps"):
//!     start, end = (int(address, 16) for address in line.split()[0].split("-"))
//!     if " rw-p " in line and end - start <= 4 << 20:
//!         memory.seek(start)
//!         data = memory.read(end - start)
//!         for place in range(0, len(data), 8):
//!             if data[place:place + 8] == old:
//!                 memory.seek(start + place)
//!                 memory.write(new)
//! ```
//!
//! Nothing crashes, and the next command arrives:
//!
//! ```text
//! $ curl -d 'cents+=1' http://127.0.0.1:8001/
//! {"index":7,"value":7300000101}
//! ```
//!
//! The nodes compare digests of their replies and events, twice in each election timeout. So within a second, node 3 finds that the
//! majority disagrees with it. It stops serving, and says so in its log, in the metric `lovebird_diverged`, and on the dashboard. The other
//! two nodes go on. Ask for the details while the process of node 3 still runs:
//!
//! ```text
//! $ lovebird audit --node 127.0.0.1:7001
//! Node 1 and node 3 first differ at record 7.
//!   command  (name: "cents", operator: Add, operand: 1)
//!   node 1   Ok(7300000101)
//!   node 3   Ok(7300000109)
//!
//! Outvoted by a majority, and stopped: node 3.
//!
//! The states at log index 7:
//! --- node 1
//! +++ node 3
//! @@ -1,4 +1,4 @@
//!  {
//! -    "cents": 7300000101,
//! +    "cents": 7300000109,
//!      "stock": -3,
//!  }
//!
//! Replays agree. So the live state was damaged, for example in memory, or `apply` is not always deterministic.
//! Save this report. Then move the data directory of each outvoted node aside, and start that node with --replace.
//! ```
//!
//! That node refuses to start from its directory again, because its newest snapshot may contain the damage.
//! [Replace its disk](super::members), but keep the old directory until you understand the cause.
//!
//! | the audit finds | what happens |
//! |---|---|
//! | a majority of the voters agrees, and runs the same build as the odd replica | the odd replica stops |
//! | a majority agrees, but runs another build, as in an upgrade | all go on, and warn |
//! | no majority agrees, for example because a reply contains a `HashMap` | all go on, and warn |
//! | a majority agrees, but one of its replicas may be a copy (see below) | all go on, and warn |
//!
//! - **The audit does not hold replies back.** A damaged replica may give wrong replies and answers until it is found.
//! - **It sees damage only when a reply or an event shows it.** To compare the whole states, too, use
//!   [`audit_states_every`](crate::NodeBuilder::audit_states_every).
//! - **Equal replies must have equal bytes.** With a small `HashMap` in a reply, two replicas may agree by chance, and stop the third.
//!   Use a `BTreeMap`. Until then, choose [`Audit::Warn`](crate::Audit::Warn).
//! - **A snapshot copies damage.** If a damaged leader sends its snapshot before any reply has shown the damage, the two can outvote the
//!   sound replica. `lovebird audit` then says that the replays differ, too. Digests of the whole state make that window short.
//! - A replica may be a copy if it has received a snapshot that covers the first difference, or any snapshot since then.
//!   If it could not answer for that record when the difference was found, an older snapshot may count, too. The damaged replica then
//!   only warns. A node knows nothing of snapshots that it has received under a build without the audit.
//! - **A node remembers the first undecided difference of each group,** if both nodes run the same build. It warns again at each start.
//!   It forgets the difference when a majority outvotes the other node, when you replace one of the two, or when you deploy another build.
//! - **After that, copies count again, and can outvote the sound replica.** So repair first. Find the sound node with `lovebird audit`, and
//!   make it the leader. Then replace the damaged node, and each node that has got a snapshot from it. Until then, add no node.
//! - A leader that [fetches its snapshots](super::large_states) may keep one from a damaged follower. It takes its own as soon as it knows
//!   of a difference, but its past states between the two stay wrong. If it restarts before that, its live state is a copy, too.
//! - A replica stops only if its group keeps a majority. A stop of the first group or of the directory ends the whole node.
//!   So such a replica stops only if all groups of that node keep a majority.
//! - A node that is far behind, or that gets a snapshot, is not compared for the records in between.
//! - A health check that ends the stopped process destroys the evidence in its memory. The node's log still names the record.
//!
//! # Replies and events
//!
//! `apply` can tell the world what a command has caused, with [`Context::emit`](crate::Context::emit). A subscriber gets each record with
//! its reply and its events, once and in order, from any log index that is kept:
//!
//! ```
//! use lovebird::{Context, Read, StateMachine, testing::Cluster};
//!
//! #[derive(Default)]
//! struct Stock(i64);
//!
//! impl StateMachine for Stock {
//!     fn apply(&mut self, context: &Context, change: i64) -> i64 {
//!         self.0 = self.0.saturating_add(change);
//!         if self.0 <= 0 {
//!             context.emit(&"sold out");
//!         }
//!         self.0
//!     }
//!     // …
//! #   type Command = i64; type Reply = i64; type Query = (); type Answer = i64; type Snapshot = i64;
//! #   fn query(&self, _: &Context, (): ()) -> i64 { self.0 }
//! #   fn snapshot(&self, _: u32) -> i64 { self.0 }
//! #   fn restore(&mut self, _: u32, stock: i64) { self.0 = stock }
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let cluster = Cluster::start(3, Stock::default).await;
//! let client = cluster.client();
//! client.propose(5).await?;
//! client.propose(-5).await?;
//!
//! let mut outputs = client.outputs::<String>(1);
//! outputs.register("purchasing").await?;
//! assert_eq!(outputs.next().await?.reply, Some(5));
//! assert_eq!(outputs.next().await?.events, ["sold out"]);
//! assert_eq!(client.query((), Read::AsOf(1)).await?.answer, 5);
//! # Ok(())
//! # }
//! ```
//!
//! Store the log index of the last handled record together with its effect, and continue after it. **Use [`keep`](crate::NodeBuilder::keep)
//! with outputs.** Without it, a subscriber that is away during a snapshot cannot continue. If you
//! [register](crate::Subscription::register) a subscriber, each node warns before it deletes a record that this subscriber still needs.
//! `lovebird history` shows the registered subscribers, and how much history each node has.
//!
//! # What replays cost
//!
//! - A node runs at most two replays at a time, on threads with a low priority. Each holds up to two copies of the state.
//!   [`replays`](crate::NodeBuilder::replays) changes these limits.
//! - A long `blame` keeps its replay for up to ten minutes. Other questions wait if no replay is free.
//!   After 15 s, they go to another node. A query with a shorter timeout stays at its node, even if you retry it.
//!   A `query` that never returns takes its replay for good.
//! - The first question loads a snapshot, and applies the records since. The replay then stays warm for at least 30 seconds. It reaches
//!   later records directly, and the last thousand records from a copy.
//! - A replay runs the code of the *present* build. If you have changed what an old command does, without a
//!   [new version](super::upgrades), it shows a past that never was.
//! - **Whoever may query can read the past**, including data that later commands have deleted.
