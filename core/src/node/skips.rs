//! Answers the calls about records that cannot be applied ([`crate::instance::skips`]).

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::handler::Handler;
use crate::error::Stopped;
use crate::format::identity::GroupId;
use crate::format::skip::{RecordId, Verdict, Verdicts};
use crate::ports::runtime;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::skips::{FailedRecord, Inquiry, Testimony};
use crate::ports::transport::{Route, TransportError, TransportResult};
use crate::replica::guard::Objection;

/// Pause before a replica tries again to replace its state.
const REBUILD_PAUSE: Duration = Duration::from_secs(1);

impl Handler {
    pub(super) async fn testify(&self, _: Route, inquiry: Inquiry) -> TransportResult<Testimony> {
        self.instance.testify(inquiry).await.ok_or_else(|| refused("this replica cannot testify now"))
    }

    pub(super) async fn take_verdict(
        &self,
        _: Route,
        record: RecordId,
        verdict: Verdict,
    ) -> TransportResult<()> {
        let is_suspect = verdict.suspects.contains(&self.instance.identity.id);
        let taken =
            self.instance.at_gate(move |gate, stored| gate.take_verdict(record, verdict, stored)).await;
        let taken = taken.map_err(|error| TransportError::refused("the verdict cannot be stored", &error))?;
        let needs_other_state = match taken {
            // A crash may have interrupted the replacement.
            Ok(()) => self.instance.stop.suspension() == Some(Stopped::Diverged { index: record.index }),
            Err(Objection::Applied) => true,
            Err(Objection::Unguarded) => self.instance.replica.reached() >= record.index,
        };
        if is_suspect && needs_other_state {
            self.replace_state(record.index);
        }
        taken.map_err(|_| refused("this replica may have applied the record"))
    }

    pub(super) async fn verdicts(&self, _: Route) -> TransportResult<(u64, Verdicts)> {
        self.serving()?;
        Ok(self.instance.replica.gate().clearance())
    }

    pub(super) async fn skip(
        &self,
        _: GroupId,
        index: u64,
        accepts_risk: bool,
    ) -> TransportResult<Result<(), Refusal>> {
        self.running()?;
        Ok(self.instance.skip(index, accepts_risk).await)
    }

    pub(super) async fn failed_records(&self, _: GroupId) -> TransportResult<Vec<FailedRecord>> {
        Ok(self.instance.replica.gate().failed_records())
    }

    /// Refuses a vote or a read index to a member whose state may have the effect of a skipped record.
    pub(super) fn check_not_suspect(&self, route: &Route) -> TransportResult<()> {
        match self.instance.replica.gate().suspects(route.from) {
            true => Err(refused("this replica has not confirmed yet that a record was skipped")),
            false => Ok(()),
        }
    }

    /// Suspends the replica until it has the state of another member. After a restart, the verdict arrives again.
    fn replace_state(&self, index: u64) {
        if self.instance.replica.gate().is_replacing.swap(true, Ordering::SeqCst) {
            return;
        }
        let servers = self.servers.clone();
        let text = format!(
            "this replica has applied record {index}, which an operator has skipped: it takes over another state"
        );
        servers.audit.suspend(index, text);
        runtime::spawn(async move {
            let rebuilding = async {
                while servers.instance.replica.is_suspended()
                    && let Err(reason) = servers.rebuild().await
                {
                    crate::throttled!(warn, reason, "cannot take over the state of another member yet");
                    runtime::sleep(REBUILD_PAUSE).await;
                }
                servers.instance.replica.gate().is_replacing.store(false, Ordering::SeqCst);
            };
            tokio::select! {
                biased;
                _ = servers.instance.stop.wait() => {}
                () = rebuilding => {}
            }
        });
    }
}

fn refused(reason: &str) -> TransportError {
    TransportError::refusal(reason)
}
