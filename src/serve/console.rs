//! Runs one of three local nodes, for a person at its terminal.

use lovebird_core::ports::runtime;

use super::signals::shutdown_signal;
use super::{Outcome, Server};
use crate::{Node, NodeId, Service};

/// The lines of the standard input.
#[derive(Debug)]
#[non_exhaustive]
pub struct Lines;

impl Lines {
    /// Waits for the next line. `None` after the last one. If you drop the future, a line is lost.
    pub async fn next(&mut self) -> Option<String> {
        let line = runtime::blocking(|| std::io::stdin().lines().next()).await?;
        line.inspect_err(|error| eprintln!("cannot read the input: {error}")).ok()
    }
}

pub(super) async fn run<S: Service>(
    mut server: Server<S>,
    id: NodeId,
    first_port: u16,
    console: impl AsyncFnOnce(Node<S>, Lines),
) -> Outcome {
    let members: Vec<_> =
        (1..=3).map(|id| (id, format!("127.0.0.1:{}", u64::from(first_port) + id - 1))).collect();
    let (_, own) =
        members.iter().find(|(member, _)| *member == id).cloned().ok_or("name the node: 1, 2 or 3")?;
    let builder = server.builder().id(id).members(members);
    let builder = builder.cluster(&server.name).listen(own).data_dir(format!("data/{id}"));
    let node = server.finish(builder).start().await?;
    tokio::select! {
        biased;
        () = shutdown_signal(false)? => {}
        stopped = node.stopped() => return Err(stopped.into()),
        () = console(node.clone(), Lines) => {}
    }
    node.shutdown().await;
    Ok(())
}
