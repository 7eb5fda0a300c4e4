//! Page 5: retry after a failure, and still carry out every command once.
//!
//! A client proposes a command, and the connection breaks. Was the command carried out? If the client sends the command again, the command
//! could run twice. If the client gives up, perhaps the command never runs. Lovebird solves this for you in most cases.
//!
//! # What the client does by itself
//!
//! Each [`Client`](crate::Client) opens a *session* with the cluster, and numbers its commands. If a node fails or the leader changes, the
//! client sends the command again, under the same number. If the command has already run, the cluster recognizes the number, and returns
//! the first reply. So a command takes effect once, and the client's commands stay in order.
//!
//! The client retries until its timeout, by default five seconds. [`Client::with_timeout`](crate::Client::with_timeout) changes that.
//!
//! # The errors
//!
//! | error | the command | what to do |
//! |---|---|---|
//! | [`NotCommitted`](crate::ProposeError::NotCommitted) | was not carried out, and never will be | propose it again if the error [is retryable](crate::ProposeError::is_retryable) |
//! | [`Unknown`](crate::ProposeError::Unknown) | may have been carried out, or may still be carried out later | retry with the same attempt or the same key, as described below |
//! | [`Expired`](crate::ProposeError::Expired) | may have been carried out before this error, but cannot be carried out any more | read the state to find out |
//! | [`KeyTooOld`](crate::ProposeError::KeyTooOld) | may have been carried out, but never will be from now on | read the state to find out |
//! | [`ReplyGone`](crate::ProposeError::ReplyGone) | was carried out, but the reply is lost | read the state if you need the result |
//! | [`Codec`](crate::ProposeError::Codec) | is in the log, but its reply could not be encoded or decoded | use the same types in the client and in the nodes |
//!
//! A refusal by your service, such as `Reply::NoSuchJob`, is not an error. It is a reply.
//!
//! # Errors in your own service
//!
//! The errors of commands, queries, subscriptions and operators have the same three methods:
//!
//! - [`is_retryable`](crate::ProposeError::is_retryable) says whether to make the same call again. It is `false` if the command could then
//!   run twice. It is also `false` if the call would only fail again, for example because the command is too large.
//! - [`http_status`](crate::ProposeError::http_status) and [`grpc_code`](crate::ProposeError::grpc_code) are the status for your own
//!   callers. A command gets 503 and `UNAVAILABLE` only if it has no effect. An unknown outcome gets 504 and `DEADLINE_EXCEEDED`. Do not
//!   let a proxy repeat those requests, unless they have a key.
//!
//! ```
//! use axum::http::StatusCode;
//! use lovebird::{Client, Service};
//!
//! async fn handle<S: Service<Proposal = u64>>(client: &Client<S>, command: u64) -> Result<S::Reply, (StatusCode, String)> {
//!     let mut retries = 3;
//!     loop {
//!         match client.propose(command).await {
//!             Ok(committed) => return Ok(committed.reply),
//!             Err(error) if error.is_retryable() && retries > 0 => retries -= 1,
//!             Err(error) => return Err((StatusCode::from_u16(error.http_status()).unwrap(), error.to_string())),
//!         }
//!         tokio::time::sleep(std::time::Duration::from_millis(100)).await;
//!     }
//! }
//! ```
//!
//! # Wait longer for the same command
//!
//! After `Unknown`, do not call [`propose`](crate::Client::propose) again: that would be a new command. Use an [`Attempt`](crate::Attempt).
//! You can wait for the outcome of an attempt several times. The command takes effect only once:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! use lovebird::{Client, Committed, ProposeError, testing::Cluster};
//!
//! /// Waits for up to a minute: 12 times the client's timeout of 5 s.
//! async fn add(client: &Client<Jobs>, task: &str) -> Result<Committed<Reply>, ProposeError> {
//!     let mut attempt = client.attempt(Command::Add { task: task.to_owned() })?;
//!     for _ in 1..12 {
//!         match attempt.outcome().await {
//!             Err(ProposeError::Unknown { .. }) => {}
//!             Err(error) if error.is_retryable() => {}
//!             outcome => return outcome,
//!         }
//!     }
//!     attempt.outcome().await
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = Cluster::start(3, Jobs::default).await;
//! let client = cluster.client();
//! let leader = cluster.leader().await;
//! cluster.kill(leader).await;
//! assert_eq!(add(&client, "call the bank").await?.reply, Reply::Added { id: 1 });
//! # Ok(())
//! # }
//! ```
//!
//! An attempt exists only in the memory of your process. If the process may crash before it knows the outcome, use a key.
//!
//! # Retry from another process
//!
//! A [`Key`](crate::Key) is a name and a number that you choose. The same key gives the same reply, from any client, through any node, and
//! also after a crash. The command runs once:
//!
//! ```
//! # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/jobs/service.rs"));
//! use lovebird::{Key, testing::Cluster};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let cluster = Cluster::start(3, Jobs::default).await;
//! let add = || Command::Add { task: "send invoice 4711".to_owned() };
//! let key = Key { name: "invoice-4711".to_owned(), number: 1 };
//! let first = cluster.node(1).client().propose_as(&key, add()).await?;
//! let again = cluster.node(2).client().propose_as(&key, add()).await?;
//! assert_eq!(first, again);
//! # Ok(())
//! # }
//! ```
//!
//! - Store the key before you propose, or derive it from the request. An HTTP service can take the key from the header `Idempotency-Key`.
//! - Use one key for one command. If you propose another command with the same key, that command does not run, and you get the reply to the
//!   first command.
//! - The cluster remembers a name for a day after its last new command ([`ClientOptions::key_expiry`](crate::ClientOptions::key_expiry)).
//!   After that day, the cluster refuses the name.
//! - One name can have many numbers: 1, 2, 3, … For each name, the cluster keeps about the last thousand replies
//!   ([`KEYS_KEPT`](crate::KEYS_KEPT)). It refuses older numbers, even if they were never used.
//!
//! # Commands that may run twice
//!
//! If a repeated command does no harm, [`Client::without_session`](crate::Client::without_session) is slightly cheaper.
//!
//! Next: [let the service act at a time](super::timers).
