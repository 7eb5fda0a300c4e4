//! Groups at the end of a link. They run their service without the simulator's wrapper, so checks look at their final states.

use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use lovebird_core::client::subscription::Event;
use lovebird_core::client::{ClientOptions, GroupClient};
use lovebird_core::ports::transport::Transport;
use lovebird_core::service::Service;

use crate::lock;

/// Reads the states of a target from the nodes at these addresses.
pub(crate) type Fetch =
    Arc<dyn Fn(Arc<dyn Transport>, Vec<String>) -> BoxFuture<'static, Option<()>> + Send + Sync>;

/// Groups of the service `G`, which [`Feeds::target`](super::Feeds::target) has added.
pub struct LinkTarget<G: Service> {
    name: String,
    states: Arc<Mutex<Vec<G::Snapshot>>>,
}

impl<G: Service> LinkTarget<G> {
    pub(super) fn new(name: String) -> Self {
        LinkTarget { name, states: Arc::default() }
    }

    /// The name of the groups, to pass to `link`.
    pub fn name(&self) -> String {
        self.name.clone()
    }

    /// Passes the final state of each group to `look`. Call it in a [check](super::Feeds::check); before that, there are no states.
    pub fn read<R>(&self, look: impl FnOnce(&[G::Snapshot]) -> R) -> R {
        look(&lock(&self.states))
    }

    pub(super) fn fetch(&self) -> Fetch {
        let (name, states) = (self.name(), self.states.clone());
        Arc::new(move |transport, addresses| {
            let (name, states) = (name.clone(), states.clone());
            Box::pin(async move {
                let groups = GroupClient::<G>::connect(transport, addresses, &name, ClientOptions::default())
                    .await
                    .ok()?;
                for number in 0..groups.count() {
                    let event = groups.group(number).subscribe_with_state().next().await.ok()?;
                    let Event::State { snapshot, .. } = event else { return None };
                    lock(&states).push(snapshot);
                }
                Some(())
            })
        })
    }
}
