//! Decides whether one record enters the log.

use bytes::BytesMut;

use super::{Decision, LeaderState, final_refusal};
use crate::format::codec::CodecError;
use crate::format::link::LinkId;
use crate::format::note::{NOTE_BYTES, Note};
use crate::format::once::Once;
use crate::format::record::{PAYLOAD_BYTES_MAX, RECORD_HEADER_BYTES, RecordRef};
use crate::planted::{self, Bug};
use crate::ports::limits::BATCH_BYTES_MAX;
use crate::ports::transport::Outcome;
use crate::ports::transport::outcome::not_committed;
use crate::ports::transport::refusal::{Code, Refusal};
use crate::service::machine::check_version;
use crate::service::panics::contain;
use crate::session::Admission;
use crate::write::door::Allowance;
use crate::write::planner::ExecutionTimer;

/// Limit for the total size of the outcomes in one entry, in bytes. When the outcomes in an entry have exceeded this limit, no further
/// outcome is added to the entry. The last outcome may exceed the limit. But an outcome has at most 16 MiB, so the entry still fits into a
/// message. Without this limit, small requests with large outcomes could make an entry too large for a message. Such an entry would be
/// appended, but could never be replicated.
const OUTCOME_BYTES_MAX: usize = BATCH_BYTES_MAX - PAYLOAD_BYTES_MAX - RECORD_HEADER_BYTES - NOTE_BYTES;

const SESSIONS_FULL: &str = "the memory for sessions is full; try again when clients have received earlier replies, or when \
                             sessions have expired";

const NO_LINKS_YET: &str = "links need version 3 of Lovebird's rules: all members of the group must support it and answer, and no \
                            hold may be set";

impl LeaderState {
    /// Decides whether a record enters the log. `index` is the log index that the record gets if it enters the log. A primary also executes
    /// the record, and appends the outcome to `outcomes`.
    #[inline]
    pub(super) fn decide(
        &mut self,
        record: RecordRef<'_>,
        index: u64,
        outcomes: &mut BytesMut,
        executing: &ExecutionTimer,
        allowance: &mut Option<Allowance>,
    ) -> Result<(), Decision> {
        let number = record.number;
        // Ask the session. A duplicate gets its first reply, and a command of an expired session gets its refusal.
        let admitted = self.admit(record);
        // The session may only say "not yet", because an earlier command is missing. Then the checks below still run:
        // if they refuse this command for good, its client need not send it again to learn that.
        let must_wait =
            matches!(admitted, Err(Decision::Refused(Outcome::NotCommitted(Refusal { retry: true, .. }))));
        if admitted.is_err() && !must_wait {
            return admitted;
        }
        // A group that has stopped for a reshape takes no new command, and neither does a shard beyond its quota.
        self.check_drain(number)?;
        if let Some(allowance) = allowance {
            allowance.check().map_err(Decision::Refused)?;
        }
        // A primary puts the outcome of the request into the log. Otherwise all replicas must be able to decode the command.
        if self.copy.is_some() {
            return admitted.and_then(|()| self.execute(record, index, outcomes, executing));
        }
        self.validate(record.payload)?;
        self.check_not_just_skipped(record)?;
        admitted.and_then(|()| self.take_turn(number, index))
    }

    /// Executes an admitted request on the primary's working copy, and appends its outcome.
    fn execute(
        &mut self,
        record: RecordRef<'_>,
        index: u64,
        outcomes: &mut BytesMut,
        executing: &ExecutionTimer,
    ) -> Result<(), Decision> {
        let number = record.number;
        let context = self.context(index).with_link(LinkId::of(number).is_some());
        let copy = self.copy.as_mut().expect("a primary has a working copy");
        // A request cannot be taken back from the copy, so all reasons to put it off come first.
        if outcomes.len() > OUTCOME_BYTES_MAX {
            return Err(Decision::Refused(not_committed(
                "the outcomes of earlier requests fill the entry; try again",
            )));
        }
        if self.is_poisoned {
            return Err(Decision::Refused(not_committed(
                "the primary is copying its state again after a panic; try again",
            )));
        }
        executing.begin();
        match contain(|| copy.execute(&context, self.version_entry.versions.library, record.payload)) {
            Ok(Ok(payload)) => {
                RecordRef { payload: &payload, ..record }.push_to(outcomes);
                Ok(())
            }
            Ok(Err(error)) => Err(Decision::Refused(final_refusal(&format!(
                "the primary cannot execute the request: {error}"
            )))),
            Err(panic) if planted::is(Bug::StopAtRequest) => panic!("{panic}"),
            Err(panic) => {
                crate::sometimes!("a request makes the primary panic, and is refused");
                crate::throttled!(
                    error, index, %panic,
                    "the service panicked on a request; the request is refused, and the primary copies its state again"
                );
                self.is_poisoned = true;
                Err(Decision::Refused(final_refusal(
                    "the service panicked on the request; see the primary's log",
                )))
            }
        }
    }

    /// Checks whether the session, the key or the link of a record accepts it.
    #[inline]
    pub(super) fn admit(&self, record: RecordRef<'_>) -> Result<(), Decision> {
        let number = record.number;
        if number.session == 0 || self.open_range.is_some_and(|last| number.continues(last)) {
            return Ok(());
        }
        if let Some(link) = LinkId::of(number) {
            let admitted = match self.version_entry.versions.allow_links() {
                true => self.sessions.links.admit(link, number),
                false => Err(NO_LINKS_YET),
            };
            return admitted.map_err(|reason| Decision::Refused(final_refusal(reason)));
        }
        if let Some(key) = Once::of(number, Note::of(record)) {
            return self.admit_key(&key, record);
        }
        Err(match self.sessions.admit(number, self.when_full()) {
            Admission::New => return Ok(()),
            Admission::Duplicate => Decision::Duplicate(number, Note::of(record)),
            Admission::Settled => {
                crate::sometimes!("a late copy of a finished command arrives");
                Decision::Refused(Outcome::ReplyGone { index: 0 })
            }
            Admission::Early => {
                crate::sometimes!("a command arrives out of order");
                Decision::Refused(not_committed(
                    "an earlier command of the session is still missing; try again",
                ))
            }
            Admission::Full => {
                crate::sometimes!("a command is refused since there is no memory for its reply");
                Decision::Refused(Outcome::NotCommitted(
                    Refusal::permanent(SESSIONS_FULL).with_code(Code::SessionsFull),
                ))
            }
            Admission::Expired => {
                crate::sometimes!("a command comes in a session that is not known any more");
                Decision::Refused(Outcome::Expired)
            }
        })
    }

    /// Checks that all replicas can decode and apply a command.
    fn validate(&self, payload: &[u8]) -> Result<(), Decision> {
        let needed = contain(|| (self.validator)(payload)).unwrap_or_else(|panic| {
            crate::throttled!(error, %panic, "the service panicked while it decoded a command; the command is refused");
            Err(CodecError::new("the service panicked while it decoded it; see the leader's log".to_owned()))
        });
        needed.and_then(|needed| check_version(needed, self.version_entry.versions.service)).map_err(
            |error| {
                crate::sometimes!("a command that replicas could not apply is refused");
                Decision::Refused(Outcome::NotCommitted(
                    error.within("the leader refused the command").into(),
                ))
            },
        )
    }
}
