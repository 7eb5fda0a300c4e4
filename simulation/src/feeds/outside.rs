//! The systems that feeds deliver to, and the faults of the calls to them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_feeds::{Batch, Cursor, Sink, SinkError, SinkFailure, SourceId};
use madsim::runtime::{Handle, NodeHandle};

use crate::lock;
use crate::plan::Rng;
use crate::service::panic_silently;

/// The connection of a call that hangs breaks after this time.
const HANG: Duration = Duration::from_secs(5);

/// The longest delay of a request or an answer, in milliseconds.
const DELAY_MAX_MS: u64 = 2500;

/// A machine that never crashes, but is hard to reach. Until the faults are healed, a call to it may fail before or after its effect, hang,
/// panic, or be answered late. It may also take effect seconds after its caller has given up or died.
#[derive(Clone)]
pub struct Outside(Arc<Shared>);

struct Shared {
    host: LazyLock<NodeHandle>,
    on_fault: Box<dyn Fn(&'static str) + Send + Sync>,
    rng: Mutex<Rng>,
    /// One in so many calls has a fault.
    rarity: u64,
    is_healed: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallFault {
    FailsBefore,
    FailsAfter,
    Hangs,
    Panics,
    ActsLate,
    AnswersLate,
}

const FAULTS: [(CallFault, &str); 6] = [
    (CallFault::FailsBefore, "sink fails before its effect"),
    (CallFault::FailsAfter, "sink fails after its effect"),
    (CallFault::Hangs, "sink hangs"),
    (CallFault::Panics, "sink panics"),
    (CallFault::ActsLate, "sink acts late"),
    (CallFault::AnswersLate, "sink answers late"),
];

struct RemoteSink<K> {
    outside: Outside,
    sink: Arc<K>,
}

impl Outside {
    pub(crate) fn new(seed: u64, on_fault: impl Fn(&'static str) + Send + Sync + 'static) -> Outside {
        let outside = Outside::before_run(seed, on_fault);
        LazyLock::force(&outside.0.host);
        outside
    }

    /// For a workload, which is created before its run. The machine starts with the first call.
    pub(crate) fn before_run(seed: u64, on_fault: impl Fn(&'static str) + Send + Sync + 'static) -> Outside {
        let mut rng = Rng::new(seed, 15);
        let rarity = *rng.one_of(&[5, 30, 30, 300]);
        Outside(Arc::new(Shared {
            host: LazyLock::new(|| Handle::current().create_node().name("outside").build()),
            on_fault: Box::new(on_fault),
            rng: Mutex::new(rng),
            rarity,
            is_healed: AtomicBool::new(false),
        }))
    }

    /// Returns a sink that passes each call to `sink` on this machine.
    pub fn sink<T: Send + 'static, K: Sink<T>>(&self, sink: K) -> Arc<impl Sink<T> + use<T, K>> {
        Arc::new(RemoteSink { outside: self.clone(), sink: Arc::new(sink) })
    }

    /// Runs `effect` on this machine, for example in the function of an at-least-once feed.
    ///
    /// # Errors
    /// If `effect` fails, or the call has a fault.
    pub fn call<T, F>(&self, effect: F) -> impl Future<Output = Result<T, SinkError>> + Send + use<T, F>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, SinkError>> + Send + 'static,
    {
        let shared = self.0.clone();
        async move {
            let fault = shared.draw_fault();
            match fault {
                Some(CallFault::FailsBefore) => return Err(shared.refusal()),
                Some(CallFault::Panics) => panic_silently("injected panic in a sink"),
                Some(CallFault::Hangs) => {
                    runtime::sleep(HANG).await;
                    return Err("the connection has timed out".into());
                }
                _ => {}
            }
            let delay = shared.delay(fault == Some(CallFault::ActsLate));
            let task = shared.host.spawn(async move {
                runtime::sleep(delay).await;
                effect.await
            });
            let result = task.await.map_err(|_| "the run has ended")?;
            runtime::sleep(shared.delay(fault == Some(CallFault::AnswersLate))).await;
            if fault == Some(CallFault::FailsAfter) { Err("the connection was reset".into()) } else { result }
        }
    }

    /// Later calls have no faults.
    pub(crate) fn heal(&self) {
        self.0.is_healed.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn draw_fault(&self) -> Option<CallFault> {
        let mut rng = lock(&self.rng);
        if self.is_healed.load(Ordering::Relaxed) || !rng.once_in(self.rarity) {
            return None;
        }
        let (fault, kind) = *rng.one_of(&FAULTS);
        (self.on_fault)(kind);
        Some(fault)
    }

    /// No refusal calls a record bad, because a feed with dead letters would then leave a good one out.
    fn refusal(&self) -> SinkError {
        match lock(&self.rng).below(3) {
            0 => "the connection was refused".into(),
            1 => SinkFailure::try_later("the connection was refused").into(),
            _ => SinkFailure::try_after(Duration::from_millis(200), "there are too many requests").into(),
        }
    }

    fn delay(&self, is_long: bool) -> Duration {
        Duration::from_millis(if is_long { lock(&self.rng).below(DELAY_MAX_MS) } else { 1 })
    }
}

impl<T: Send + 'static, K: Sink<T>> Sink<T> for RemoteSink<K> {
    async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
        let (sink, source) = (self.sink.clone(), source.clone());
        self.outside.call(async move { K::cursor(&sink, &source).await }).await
    }

    async fn deliver(&self, batch: Batch<T>) -> Result<(), SinkError> {
        let sink = self.sink.clone();
        self.outside.call(async move { K::deliver(&sink, batch).await }).await
    }
}
