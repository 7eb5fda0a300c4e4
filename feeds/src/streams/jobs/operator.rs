//! An operator's calls for jobs, and how a node takes them.

use std::time::Duration;

use bytes::Bytes;
use lovebird_core::client::operator::{Operator, OperatorError};
use lovebird_core::format::codec::Data;
use lovebird_core::format::directory::check_name;
use lovebird_core::ports::runtime::{self, Instant};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::catalog::Refusal;
use super::host::Host;
use super::machine::{pack, unpack};
use super::{Comparison, VersionId, VersionStatus, control, status, switch};

/// Begins each message about jobs. No message about feeds begins like this.
pub(crate) const PREFIX: &[u8] = b"\0jobs";

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Reprocess { allows_less: bool },
    Switch { caller: u64 },
    Compare { caller: u64, query: String },
    Retire { even_if_live: bool },
}

/// Looks at the jobs of a cluster, and changes them. Each call is safe to repeat.
///
/// A call fails with [`OperatorError::Refused`] if the version does not exist. After the operator's timeout, it begins no further attempt,
/// and [`OperatorError::Unavailable`] says what it has waited for.
#[derive(Clone, Copy, Debug)]
pub struct JobOperator<'a>(&'a Operator);

#[allow(clippy::missing_errors_doc, reason = "the type says it")]
impl<'a> JobOperator<'a> {
    /// Uses this operator's nodes and timeout.
    pub fn new(operator: &'a Operator) -> Self {
        JobOperator(operator)
    }

    /// All versions in the program of the first node that answers.
    pub async fn status(self) -> Result<Vec<VersionStatus>, OperatorError> {
        decode(&self.0.ask_extension(PREFIX.into()).await?).map_err(OperatorError::Refused)
    }

    /// Begins to feed a version from the beginning of its sources, beside the live one. Does not wait for it to catch up.
    ///
    /// It is refused if a stream has deleted any record. A version that [allows partial input](super::JobVersion::allow_partial_input)
    /// needs only those that the live version has read.
    pub async fn reprocess(self, job: &str, version: u32) -> Result<(), OperatorError> {
        self.insist(job, version, Request::Reprocess { allows_less: false }).await
    }

    /// Like [`JobOperator::reprocess`], with whatever the streams still have. This also begins the first version of a job that has
    /// [refused a late start](super::JobVersion::refuse_late_start). That version goes live at once.
    pub async fn reprocess_kept(self, job: &str, version: u32) -> Result<(), OperatorError> {
        self.insist(job, version, Request::Reprocess { allows_less: true }).await
    }

    /// Stops a version and the live one for a moment at the same records, and asks all their groups. `query` is in
    /// [RON](https://docs.rs/ron), such as `Count(page: "home")`.
    pub async fn compare(self, job: &str, version: u32, query: &str) -> Result<Comparison, OperatorError> {
        self.insist(job, version, Request::Compare { caller: runtime::random_u64(), query: query.to_owned() })
            .await
    }

    /// Makes a version the live one, when it has caught up. The other one stays fed, so the same call is the way back.
    ///
    /// No read sees fewer records than an earlier one. Each record and each timer has its output from exactly one version, and the old
    /// version's feeds deliver theirs first.
    pub async fn switch(self, job: &str, version: u32) -> Result<(), OperatorError> {
        self.insist(job, version, Request::Switch { caller: runtime::random_u64() }).await
    }

    /// Deletes a version for good, with its groups, its feeds and its files.
    ///
    /// It is refused for the live version, unless another live job [replaces](super::JobVersion::replaces) this one. The call then first
    /// waits until that job has caught up, and until the output that this version has emitted so far is delivered.
    ///
    /// If the groups cannot be deleted yet, as during a hold, the version ends all the same. The error says so.
    pub async fn delete(self, job: &str, version: u32) -> Result<(), OperatorError> {
        self.remove(job, version, false).await
    }

    /// Like [`JobOperator::delete`], even for the live version. **Its undelivered output is lost, and so is all output until the next switch.**
    pub async fn delete_by_force(self, job: &str, version: u32) -> Result<(), OperatorError> {
        self.remove(job, version, true).await
    }

    async fn remove(self, job: &str, version: u32, even_if_live: bool) -> Result<(), OperatorError> {
        self.insist::<()>(job, version, Request::Retire { even_if_live }).await?;
        self.0.delete_groups(&VersionId::new(job, version).to_string()).await.map_err(|error| match error {
            OperatorError::Refused(reason) => OperatorError::Refused(format!(
                "the version has ended for good, but its groups stay until you delete it again: {reason}"
            )),
            other => other,
        })
    }

    async fn insist<T: Data>(self, job: &str, version: u32, request: Request) -> Result<T, OperatorError> {
        check_name(job, 1, None).map_err(OperatorError::Refused)?;
        let (message, began) = (
            Bytes::from([PREFIX, &encode(&(VersionId::new(job, version), request))].concat()),
            Instant::now(),
        );
        loop {
            match decode(&self.0.change_extension(message.clone()).await?).map_err(OperatorError::Refused)? {
                Ok(done) => return Ok(done),
                Err(Refusal::Final(reason)) => return Err(OperatorError::Refused(reason)),
                Err(Refusal::NotYet(reason)) if began.until(Instant::now()) >= self.0.retry_time() => {
                    return Err(OperatorError::Unavailable(reason));
                }
                Err(Refusal::NotYet(_)) => {}
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn encode(message: &impl Serialize) -> Bytes {
    pack(message).expect("these messages can be encoded")
}

fn decode<T: Data>(message: &[u8]) -> Result<T, String> {
    unpack(message)
        .map_err(|error| format!("the node and its caller run releases whose jobs differ: {error}"))
}

pub(crate) async fn answer(host: Host) -> Result<Bytes, String> {
    // A node that waits to be added would call each version waiting. The error makes the operator try another one.
    let is_outside = host
        .place
        .node()
        .is_some_and(|node| node.directory().is_none_or(|it| it.names.is_empty()) && node.leader().is_none());
    if is_outside && !host.declared.is_empty() {
        return Err("this node knows neither the leader nor the groups of its cluster".to_owned());
    }
    Ok(encode(&status::list(&host).await))
}

/// An error makes the operator try another node.
pub(crate) async fn obey(host: Host, message: &[u8]) -> Result<Bytes, String> {
    let (id, request): (VersionId, Request) = decode(message)?;
    if host.declared.is_empty() {
        return Ok(encode(&host.declared(&id).map(drop)));
    }
    // A node that is cut off must not keep the operator from the others.
    host.catalog(lovebird_core::ports::transport::Read::Linearizable).await?;
    let ((done, answer), place) = (oneshot::channel(), host.place.clone());
    // If the operator goes away, a stop must still come to its end.
    let task = runtime::spawn(async move {
        drop(done.send(match request {
            Request::Reprocess { allows_less } => encode(&control::reprocess(&host, &id, allows_less).await),
            Request::Switch { caller } => encode(&switch::switch(&host, &id, caller).await),
            Request::Compare { caller, query } => encode(&switch::compare(&host, &id, caller, &query).await),
            Request::Retire { even_if_live } => encode(&control::retire(&host, &id, even_if_live).await),
        }));
    });
    if let Some(node) = place.node() {
        node.attach(task);
    }
    answer.await.map_err(|_| "the node is stopping".to_owned())
}
