//! The part of a client that all its handles share: the queues, the tasks that empty them, and the known nodes.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::command::{Command, Numbering};
use super::command_sender::CommandSender;
use super::nodes::{Home, KnownNode, Nodes};
use super::options::ClientOptions;
use super::query::PendingQuery;
use super::query::sender::QuerySender;
use super::switch::Switch;
use crate::error::Cause;
use crate::peers::pipeline::BusyGroups;
use crate::ports::queue::{Queue, Queued};
use crate::ports::runtime::{self, Task};
use crate::ports::transport::ProposalKind;

/// The part of a client that does not depend on the service's types.
#[derive(Clone)]
pub(crate) struct Core {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    /// Queue and sending task for commands that may be sent again.
    pub(super) commands: Channel<Command>,
    /// Queue and sending task for commands without a session. The client cannot retry these commands, so it waits longer for a slow node.
    /// These commands have their own queue, so they do not delay other commands.
    pub(super) plain_commands: Channel<Command>,
    /// Queue and sending task for queries. Queries need no leader and no order.
    pub(super) queries: Channel<PendingQuery>,
    nodes: Arc<Nodes>,
    pub(super) options: ClientOptions,
    /// The session of each key name that this client has used.
    pub(super) names: Mutex<BTreeMap<String, u64>>,
    pub(super) switch: Switch,
    /// Number of waiting callers.
    calling: AtomicUsize,
}

/// While a value of this type exists, the client counts one waiting caller.
pub(super) struct CallGuard<'a>(&'a Shared);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        self.0.calling.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A queue, and the task that sends its items.
pub(super) struct Channel<T: Queued> {
    pub(super) waiting: Arc<Queue<T>>,
    task: Task,
}

impl<T: Queued<Callers: Send> + Send + 'static> Channel<T> {
    fn open<F>(nodes: &Arc<Nodes>, send: impl FnOnce(Arc<Queue<T>>) -> F) -> Channel<T>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let waiting = Arc::new(Queue::default());
        let sending = send(waiting.clone());
        let guard = CloseOnDrop { waiting: waiting.clone(), nodes: nodes.clone() };
        let task = runtime::spawn(async move {
            let _guard = guard;
            sending.await;
        });
        Channel { waiting, task }
    }
}

impl<T: Queued> Drop for Channel<T> {
    fn drop(&mut self) {
        self.waiting.close("the client was dropped");
        self.task.abort();
    }
}

/// The task that sends commands or queries owns this value. If the runtime drops that task, all waiting callers get an error.
struct CloseOnDrop<T: Queued> {
    waiting: Arc<Queue<T>>,
    nodes: Arc<Nodes>,
}

impl<T: Queued> Drop for CloseOnDrop<T> {
    fn drop(&mut self) {
        if !self.waiting.is_closed() {
            let reason = "the runtime that this client was made in has ended: create a new client";
            self.nodes.end(reason);
            self.waiting.close(reason);
        }
    }
}

impl Core {
    /// Makes this a node's own client.
    pub(crate) fn set_home(&self, home: Home) {
        self.nodes().home.get_or_init(|| home);
    }

    /// Creates a client that uses these nodes. Must be called within a runtime.
    pub(crate) fn new(nodes: Vec<KnownNode>, options: ClientOptions) -> Self {
        Core::among(BusyGroups::default(), nodes, options)
    }

    /// Like [`Core::new`], for one of several groups that the same handle uses.
    pub(super) fn among(groups: BusyGroups, nodes: Vec<KnownNode>, options: ClientOptions) -> Self {
        let nodes = Arc::new(Nodes::new(nodes, &options));
        let send = |waiting| {
            CommandSender::new(waiting, nodes.clone(), groups.clone(), options.session_expiry).run()
        };
        let (commands, plain_commands) = (Channel::open(&nodes, send), Channel::open(&nodes, send));
        let queries = Channel::open(&nodes, |waiting| QuerySender::new(waiting, nodes.clone()).run());
        let (names, switch, calling) = (Mutex::default(), Switch::default(), AtomicUsize::new(0));
        Core {
            shared: Arc::new(Shared {
                commands,
                plain_commands,
                queries,
                nodes,
                options,
                names,
                switch,
                calling,
            }),
        }
    }

    /// Refuses queued and new requests, and stops waiting for requests in flight.
    pub(crate) fn close(&self, reason: &str) {
        // This comes first, so that the refused callers see that the client has ended.
        self.shared.nodes.end(reason);
        self.shared.commands.waiting.close(reason);
        self.shared.plain_commands.waiting.close(reason);
        self.shared.queries.waiting.close(reason);
    }

    pub(crate) fn nodes(&self) -> &Arc<Nodes> {
        &self.shared.nodes
    }

    /// The cause of a failure that is temporary unless this client has ended.
    pub(super) fn temporary_or_closed(&self) -> Cause {
        if self.nodes().ended().is_some() { Cause::Closed } else { Cause::Temporary }
    }

    pub(super) fn queue_for(&self, kind: ProposalKind, numbering: Numbering) -> &Arc<Queue<Command>> {
        let Shared { commands, plain_commands, .. } = &*self.shared;
        &if numbering.is_repeatable(kind) { commands } else { plain_commands }.waiting
    }

    pub(super) fn calling(&self) -> CallGuard<'_> {
        self.shared.calling.fetch_add(1, Ordering::SeqCst);
        CallGuard(&self.shared)
    }

    /// Whether a caller waits for the outcome of a command or a query.
    pub(crate) fn is_awaited(&self) -> bool {
        self.shared.calling.load(Ordering::SeqCst) > 0
    }
}
