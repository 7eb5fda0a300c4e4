//! The connections of sinks. The loads of a process share a pool if they have the same connection string.

use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::ports::runtime::{Instant, timeout};
use lovebird_core::ports::secret::Secret;
use lovebird_feeds::SinkError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_postgres::Client;

use crate::connect::Primary;

/// A sink takes at most half of these, so one whose table is locked leaves some for the others.
pub(crate) const CONNECTIONS_MAX: usize = 8;

/// The regular checks of idle shards take turns on so many connections.
const CHECKS_AT_ONCE: usize = 2;

/// A connection is closed after this time without a use.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// If no turn has passed on for this time, the holders probably wait for locks.
const STANDSTILL: Duration = Duration::from_secs(1);

static SHARED: Mutex<Vec<(Secret, Weak<Pool>)>> = Mutex::new(Vec::new());

pub(crate) struct Pool {
    pub(crate) connect: Box<dyn Fn() -> BoxFuture<'static, Result<Client, SinkError>> + Send + Sync>,
    /// Each with the time of its last use. The latest is last and is taken first, so that the others can expire.
    idle: Mutex<Vec<(Arc<Client>, Instant)>>,
    pub(crate) turns: Turns,
    pub(crate) checks: Turns,
}

/// Limits a number of calls, but only while they move on. So no load waits long for the locked table of another one.
pub(crate) struct Turns {
    free: Arc<Semaphore>,
    last_taken: Mutex<Instant>,
}

impl Turns {
    fn new(count: usize) -> Turns {
        Turns { free: Arc::new(Semaphore::new(count)), last_taken: Mutex::new(Instant::now()) }
    }

    /// Returns `None` after a standstill. The caller then goes on without a turn.
    pub(crate) async fn take(&self) -> Option<OwnedSemaphorePermit> {
        let mut waiting = pin!(self.free.clone().acquire_owned());
        let patience = || Instant::now().until(*lock(&self.last_taken) + STANDSTILL);
        loop {
            if let Ok(turn) = timeout(patience(), &mut waiting).await {
                *lock(&self.last_taken) = Instant::now();
                return turn.ok();
            }
            if patience().is_zero() {
                return None;
            }
        }
    }
}

impl Pool {
    pub(crate) fn new<F: Future<Output = Result<Client, SinkError>> + Send + 'static>(
        connect: impl Fn() -> F + Send + Sync + 'static,
    ) -> Arc<Pool> {
        Arc::new(Pool {
            connect: Box::new(move || connect().boxed()),
            idle: Mutex::default(),
            turns: Turns::new(CONNECTIONS_MAX),
            checks: Turns::new(CHECKS_AT_ONCE),
        })
    }

    /// Connects to the primary among the hosts of `config`.
    pub(crate) fn of(config: Secret) -> Arc<Pool> {
        let primary = Arc::new(tokio::sync::Mutex::new(Primary::default()));
        Pool::new(move || {
            let config = config.clone();
            let primary = primary.clone();
            async move { primary.lock().await.connect(&config).await }
        })
    }

    pub(crate) fn shared(config: Secret) -> Arc<Pool> {
        let mut pools = lock(&SHARED);
        pools.retain(|(_, pool)| pool.strong_count() > 0);
        let known = pools.iter().find(|(known, _)| known.expose() == config.expose());
        known.and_then(|(_, pool)| pool.upgrade()).unwrap_or_else(|| {
            let pool = Pool::of(config.clone());
            pools.push((config, Arc::downgrade(&pool)));
            pool
        })
    }

    pub(crate) fn take_idle(&self) -> Option<Arc<Client>> {
        let (mut idle, now) = (lock(&self.idle), Instant::now());
        idle.retain(|(client, used)| !client.is_closed() && used.until(now) < IDLE_MAX);
        idle.pop().map(|(client, _)| client)
    }

    pub(crate) fn give_back(&self, client: Arc<Client>) {
        lock(&self.idle).push((client, Instant::now()));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
