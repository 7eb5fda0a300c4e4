//! Commands with a key that is any text.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sha2::{Digest, Sha256};

use super::payload::Payload;
use super::{Client, Committed, refused};
use crate::error::{Cause, ProposeError};
use crate::format::once::Once;
use crate::ports::runtime::Instant;
use crate::service::Service;
use crate::session::EXPIRY_MS_MAX;
use crate::session::scope::KeyScope;

/// Identifies one command by any text, such as a UUID. While the group remembers the key, a repeat gets the first reply and its log index.
///
/// | kind | the group remembers it | after that |
/// |---|---|---|
/// | [plain](OnceKey::plain) | for a time after its first use | it is new, so **its command runs again** |
/// | [timed](OnceKey::timed) | until its deadline | it is refused, so its command never runs twice |
///
/// Both times are log time, and may be a second longer than asked for. By default, a group remembers up to
/// [`ONCE_KEYS_MAX`](crate::session::ONCE_KEYS_MAX) keys and 32 MiB of their replies. That allows 12 new keys a second if each
/// lasts a day, and an operator can raise these [budgets](crate::session::KeyBudgets). A group never forgets a key early: it
/// refuses new keys instead.
///
/// Later writes remove the expired keys, so the figures of an idle group still count them.
///
/// The first such key switches its group to [version 4](crate::format::versions) of the library's rules. All members must answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[doc(alias("idempotency_key", "deduplication"))]
pub struct OnceKey {
    text: String,
    life: Life,
    fingerprint: Option<[u8; 32]>,
    /// The fingerprint of another form of the same request.
    other_fingerprint: Option<[u8; 32]>,
    scope: Option<KeyScope>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Life {
    Default,
    For(Duration),
    Until(SystemTime),
}

impl OnceKey {
    /// A key that the group remembers for [`ClientOptions::key_expiry`](super::ClientOptions::key_expiry), by default a day.
    pub fn plain(text: impl Into<String>) -> OnceKey {
        OnceKey {
            text: text.into(),
            life: Life::Default,
            fingerprint: None,
            other_fingerprint: None,
            scope: None,
        }
    }

    /// The same key as [`OnceKey::plain`], remembered for `time`: at most 366 days, and at least the client's timeout. The time of
    /// its first use counts.
    pub fn plain_for(text: impl Into<String>, time: Duration) -> OnceKey {
        OnceKey {
            text: text.into(),
            life: Life::For(time),
            fingerprint: None,
            other_fingerprint: None,
            scope: None,
        }
    }

    /// A key that carries its deadline, at most 366 days ahead. **The same text with another deadline is another key.** So store the
    /// deadline with the request, or compute it from the time at which the request was created.
    pub fn timed(text: impl Into<String>, deadline: SystemTime) -> OnceKey {
        OnceKey {
            text: text.into(),
            life: Life::Until(deadline),
            fingerprint: None,
            other_fingerprint: None,
            scope: None,
        }
    }

    /// Binds the key to one request, such as the body of an HTTP call. If the group remembers the key for another request, it refuses
    /// the command with [`Cause::KeyReused`]. The same key without a request counts as a repeat.
    #[must_use]
    pub fn for_request(self, request: impl AsRef<[u8]>) -> OnceKey {
        OnceKey { fingerprint: Some(Sha256::digest(request).into()), ..self }
    }

    /// Makes this the key of a tenant, for whom the node's own client proposes.
    #[doc(hidden)]
    #[must_use]
    pub fn within(self, scope: Option<KeyScope>) -> OnceKey {
        OnceKey { scope, ..self }
    }

    /// Accepts the reply to this other form of the request, too. Another build may have bound the key to it.
    #[doc(hidden)]
    #[must_use]
    pub fn or_request(self, request: impl AsRef<[u8]>) -> OnceKey {
        OnceKey { other_fingerprint: Some(Sha256::digest(request).into()), ..self }
    }
}

impl<S: Service> Client<S> {
    /// Like [`Client::propose_as`], with a key that needs no name and no number.
    ///
    /// ```no_run
    /// # use lovebird_core::{client::{Client, OnceKey}, error::ProposeError, service::Service};
    /// # async fn example<S: Service<Proposal = u64>>(client: Client<S>) -> Result<(), ProposeError> {
    /// let key = OnceKey::plain("invoice-4711");
    /// assert_eq!(client.propose_once(&key, 5).await?.index, client.propose_once(&key, 5).await?.index);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::propose_as`]. [`ProposeError::Expired`] says that the deadline of a timed key has passed.
    pub async fn propose_once(
        &self,
        key: &OnceKey,
        proposal: S::Proposal,
    ) -> Result<Committed<S::Reply>, ProposeError> {
        let (is_timed, time) = match key.life {
            Life::Default => (false, self.core.shared.options.key_expiry),
            Life::For(time) => (false, time),
            Life::Until(deadline) => (true, deadline.duration_since(UNIX_EPOCH).unwrap_or_default()),
        };
        let seconds = if is_timed { time.as_secs().into() } else { time.as_nanos().div_ceil(1_000_000_000) };
        let is_valid =
            !key.text.is_empty() && (is_timed || (1..=EXPIRY_MS_MAX.into()).contains(&time.as_millis()));
        let Some(seconds) = u32::try_from(seconds).ok().filter(|_| is_valid) else {
            return Err(refused(
                "invalid key: expected a text, and a time from a millisecond to 366 days".to_owned(),
            ));
        };
        // The client may send the command again until its timeout.
        let floor =
            if is_timed { 0 } else { self.timeout.as_secs().saturating_add(1).min(EXPIRY_MS_MAX / 1000) };
        let seconds = seconds.max(floor as u32);
        let _calling = self.core.accept(true).await?;
        let number = Once::number(&key.text, is_timed, seconds);
        let number = key.scope.map_or(number, |scope| scope.once(number));
        let fallback = key.other_fingerprint.map(|fingerprint| Once::bound(number, &fingerprint));
        let number = key.fingerprint.map_or(number, |fingerprint| Once::bound(number, &fingerprint));
        let deadline = Instant::now() + self.timeout;
        let encoding = self.encoding_of::<S>().await;
        let payload = Payload::of::<S>(encoding, &proposal)?;
        self.send_keyed(number, fallback, payload, deadline).await.map_err(|error| match error {
            ProposeError::KeyTooOld if is_timed => ProposeError::Expired {
                reason: "the key's deadline has passed; its command may have taken effect before, but never will from now on".to_owned(),
            },
            // A repeat has met the last moment of its key.
            ProposeError::KeyTooOld => ProposeError::ReplyGone { index: None },
            ProposeError::Expired { .. } => {
                let reason = "the leader does not know this kind of key: upgrade all nodes".to_owned();
                ProposeError::Unknown { reason, cause: Cause::Refused, has_key: true }
            }
            error => error,
        })
    }
}
