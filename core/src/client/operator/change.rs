//! Follows a change of the members to its end, and asks again if the leader fails.

use std::pin::Pin;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use tokio::sync::mpsc;

use super::{
    CatchingUp, DenialCount, Operator, OperatorError, REPLY_TIMEOUT, SILENCE_MAX, in_time, pause, within,
};
use crate::ports::runtime::Instant;
use crate::ports::transport::{
    Change, ChangeReply, ChangeRequest, MembershipVersion, Replies, TransportError, TransportResult,
};

type Outcome = Result<MembershipVersion, OperatorError>;

/// A change in progress. It reports through a channel, so that this code is not compiled for each caller's closure.
pub(super) struct Changing<'a> {
    outcome: MaybeDone<BoxFuture<'a, Outcome>>,
    reports: mpsc::UnboundedReceiver<CatchingUp>,
}

pub(super) enum Step {
    Progress(CatchingUp),
    Done(Outcome),
}

impl<'a> Changing<'a> {
    pub(super) fn begin(operator: &'a Operator, change: Change, expected: Option<MembershipVersion>) -> Self {
        let (report, reports) = mpsc::unbounded_channel();
        // The receiver lives as long as the future, so sending cannot fail.
        let progress = move |catching_up| _ = report.send(catching_up);
        Changing { outcome: maybe_done(Box::pin(operator.make_change(change, expected, progress))), reports }
    }

    /// Returns each report, and then the outcome.
    pub(super) async fn next(&mut self) -> Step {
        let report = tokio::select! {
            biased;
            Some(report) = self.reports.recv() => Some(report),
            () = &mut self.outcome => self.reports.try_recv().ok(),
        };
        match report {
            Some(report) => Step::Progress(report),
            None => Step::Done(Pin::new(&mut self.outcome).take_output().expect("the outcome is taken once")),
        }
    }
}

impl Operator {
    async fn make_change(
        &self,
        change: Change,
        expected: Option<MembershipVersion>,
        progress: impl Fn(CatchingUp),
    ) -> Outcome {
        let request = ChangeRequest { group: self.group, change, expected, forwarded: false, incarnation: 0 };
        let mut deadline = Instant::now() + self.timeout;
        let mut in_doubt = false;
        loop {
            let mut reason = String::new();
            let mut denials = DenialCount::new(self.nodes.len());
            for (address, node) in &self.nodes {
                let mut on_progress = |catching_up| {
                    // The change makes progress, so the timeout starts again.
                    deadline = Instant::now() + self.timeout;
                    progress(catching_up);
                };
                let asked = in_time(address, node.change(request.clone())).await;
                if let (Err(error), false) = (&asked, in_doubt) {
                    denials.check(error)?;
                }
                match follow(address, asked, self.timeout, &mut on_progress).await {
                    // An earlier attempt got no answer, but may have made the change. Perhaps this is the reason for the refusal. So do not
                    // return the refusal, but ask again.
                    Ok(Err(OperatorError::Refused(refused))) if in_doubt => reason = refused,
                    Ok(done) => return done,
                    Err(Retry { reason: again, lost }) => {
                        reason = again;
                        in_doubt |= lost;
                    }
                }
            }
            pause(deadline, reason).await?;
        }
    }
}

/// The reason why a request must be sent again.
struct Retry {
    reason: String,
    lost: bool,
}

/// Waits for the end of a change. Returns the error [`Retry`] if the change must be requested again.
async fn follow(
    address: &str,
    asked: TransportResult<Replies<ChangeReply>>,
    timeout: Duration,
    progress: &mut impl FnMut(CatchingUp),
) -> Result<Result<MembershipVersion, OperatorError>, Retry> {
    let lost = |reason: String| Retry { reason, lost: true };
    let failed = |error: TransportError| Retry {
        reason: error.to_string(),
        lost: matches!(error, TransportError::Broken { .. }),
    };
    let mut replies = asked.map_err(failed)?;
    let began = Instant::now();
    loop {
        match within(SILENCE_MAX, address, async { Ok(replies.next().await) }).await {
            Ok(Some(Ok(ChangeReply::CatchingUp { node, following, last, remaining_ms, groups_left }))) => {
                let remaining = remaining_ms.map(Duration::from_millis);
                progress(CatchingUp { node, following, last, remaining, groups_left });
                let silence = following.silent_ms.map_or(Duration::MAX, Duration::from_millis);
                if silence.min(began.until(Instant::now())) > timeout.max(REPLY_TIMEOUT) {
                    return Ok(Err(OperatorError::Unavailable(match groups_left {
                        0 => format!("node {node} does not answer the leader, and stays a learner"),
                        _ => format!(
                            "{groups_left} groups must still move to or from node {node}, and the cluster keeps trying: \
                             `lovebird groups` shows them"
                        ),
                    })));
                }
            }
            Ok(Some(Ok(ChangeReply::Done { version }))) => return Ok(Ok(version)),
            Ok(Some(Ok(ChangeReply::Refused { reason, retry: false }))) => {
                return Ok(Err(OperatorError::Refused(reason)));
            }
            Ok(Some(Ok(ChangeReply::Refused { reason, retry: true }))) => {
                return Err(Retry { reason, lost: false });
            }
            Ok(Some(Ok(ChangeReply::Unknown { reason }))) => return Err(lost(reason)),
            Ok(Some(Err(error))) | Err(error) => return Err(lost(error.to_string())),
            Ok(None) => return Err(lost(format!("{address} ended the call without an answer"))),
        }
    }
}
