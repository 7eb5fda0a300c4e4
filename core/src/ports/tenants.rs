//! Rules for callers that share a cluster, but must not trust each other.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::access::{Action, Caller, Denied};
use crate::format::directory::JOBS_NAME;
use crate::session::scope::{KeyScope, SessionCipher};

const SECRET_BYTES_MIN: usize = 16;

/// The names of the library's own groups begin with this.
const LIBRARY_PREFIX: &str = "lovebird.";

/// What a caller wants to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// A service, a topic, a table or a job, by its name. The first state machine has the empty name.
    Service(&'a str),
    /// The controls of all feeds and jobs, the commands of links, and the library's other groups.
    FeedsAndJobs,
    /// The members and the committed offsets of one `group.id` on the Kafka port.
    ConsumerGroup(&'a str),
}

impl fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Service("") => f.write_str("the first service"),
            Target::Service(name) => write!(f, "the service {name}"),
            Target::FeedsAndJobs => f.write_str("the controls of feeds and jobs"),
            Target::ConsumerGroup(id) => write!(f, "the consumer group {id:?}"),
        }
    }
}

type Allows = dyn Fn(&Caller, Action, Target<'_>) -> bool + Send + Sync;

/// Says which caller may use which service, and gives each caller its own client sessions and idempotency keys.
///
/// These rules only narrow those for the roles. They are asked for [`Action::Propose`], [`Action::Query`] and
/// [`Action::Subscribe`].
#[derive(Clone)]
pub struct Tenants {
    allows: Arc<Allows>,
    /// The hash of the secret. `None` if the secret is too short.
    secret: Option<[u8; 32]>,
    /// The name of the job, for the groups of each of its versions.
    jobs: BTreeMap<String, String>,
}

impl Tenants {
    /// `allows` must not block. If it panics, the call is refused.
    ///
    /// `secret` keeps a caller from guessing another's session. It needs at least 16 bytes, and must be the same on all
    /// nodes. White space around it does not count. With a new secret, the sessions of running clients end as if they
    /// had expired. Idempotency keys do not depend on it.
    pub fn new(
        secret: impl AsRef<[u8]>,
        allows: impl Fn(&Caller, Action, Target<'_>) -> bool + Send + Sync + 'static,
    ) -> Tenants {
        let secret = secret.as_ref().trim_ascii();
        let secret = (secret.len() >= SECRET_BYTES_MIN).then(|| Sha256::digest(secret).into());
        Tenants { allows: Arc::new(allows), secret, jobs: BTreeMap::new() }
    }

    /// Applies the rules. Call this in a route of your own that uses another service than the server's.
    ///
    /// # Errors
    /// The text names the caller, the action and the target.
    pub fn check(&self, caller: &Caller, action: Action, target: Target<'_>) -> Result<(), Denied> {
        match catch_unwind(AssertUnwindSafe(|| (self.allows)(caller, action, target))) {
            Ok(true) => Ok(()),
            Ok(false) => {
                Err(Denied::new(format!("the rules for tenants do not let {caller} {action} in {target}")))
            }
            Err(_) => Err(Denied::new("the rules for tenants have panicked")),
        }
    }

    /// Like [`Tenants::check`], for the groups that have this name in the directory.
    #[doc(hidden)]
    pub fn check_groups(&self, caller: &Caller, action: Action, name: &str) -> Result<(), Denied> {
        let target = match self.jobs.get(name) {
            // A client finds the live version of its job there.
            _ if name == JOBS_NAME && action == Action::Query => return Ok(()),
            _ if name.starts_with(LIBRARY_PREFIX) => Target::FeedsAndJobs,
            Some(_) if action == Action::Propose => Target::FeedsAndJobs,
            Some(job) => Target::Service(job),
            None => Target::Service(name),
        };
        self.check(caller, action, target)
    }

    /// Completes the rules for a node's start. `jobs` has the name of the job for the groups of each version.
    #[doc(hidden)]
    pub fn for_node(self, jobs: BTreeMap<String, String>) -> Result<Tenants, String> {
        match self.secret {
            Some(_) => Ok(Tenants { jobs, ..self }),
            None => Err(format!(
                "the secret for tenants is too short: give it at least {SECRET_BYTES_MIN} random bytes"
            )),
        }
    }

    /// The idempotency keys of this caller.
    #[doc(hidden)]
    pub fn keys_of(caller: &Caller) -> KeyScope {
        KeyScope::new(&format!("{}/{}", caller.role, caller.name))
    }

    pub(crate) fn sessions_of(&self, caller: &Caller, group: u32) -> SessionCipher {
        let secret = self.secret.expect("a node starts only with a valid secret");
        SessionCipher::new(&secret, Tenants::keys_of(caller), group)
    }
}

impl fmt::Debug for Tenants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tenants").finish_non_exhaustive()
    }
}
