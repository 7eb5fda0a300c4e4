//! Decodes requests.

use std::collections::BTreeSet;

use super::groups::{Join, Membership};
use super::input::{ITEMS_MAX, Input};
use super::{APIS, Api, Code, Each, Epoch, Response};

/// The memory of a parsed topic or partition, which takes at least four bytes on the wire.
const ITEM_BYTES: usize = 128;

pub(crate) enum Request<'a> {
    ApiVersions(Code),
    /// `None` asks for all topics.
    Metadata(Option<BTreeSet<&'a str>>),
    /// `None` asks for the coordinator of transactions, not of a group.
    FindCoordinator(Option<&'a str>),
    ListOffsets(Each<'a, i64>),
    Fetch(Fetch<'a>),
    OffsetForLeaderEpoch(Each<'a, EpochQuestion>),
    OffsetCommit {
        from: Membership<'a>,
        offsets: Each<'a, Commit<'a>>,
    },
    /// `None` asks for all partitions.
    OffsetFetch {
        group: &'a str,
        partitions: Option<Each<'a, ()>>,
    },
    DeleteGroups(BTreeSet<&'a str>),
    Produce {
        acks: i16,
        partitions: Each<'a, ()>,
    },
    InitProducerId,
    JoinGroup(Join<'a>),
    SyncGroup {
        from: Membership<'a>,
        assignments: Vec<(&'a str, &'a [u8])>,
    },
    Heartbeat(Membership<'a>),
    LeaveGroup {
        group: &'a str,
        member: &'a str,
    },
    /// The heartbeat by which a member joins with any other protocol than the classic one.
    OtherGroupProtocol,
    ListGroups,
    DescribeGroups(BTreeSet<&'a str>),
    DescribeConfigs(Vec<Resource<'a>>),
    CreateTopics(Vec<&'a str>),
}

impl Request<'_> {
    /// Whether answering this request a second time would do more than answering it once.
    pub(crate) fn has_effect(&self) -> bool {
        matches!(
            self,
            Request::OffsetCommit { .. }
                | Request::DeleteGroups(_)
                | Request::JoinGroup(_)
                | Request::SyncGroup { .. }
                | Request::Heartbeat(_)
                | Request::LeaveGroup { .. }
        )
    }
}

/// A topic or a broker.
pub(crate) struct Resource<'a> {
    pub(crate) kind: u8,
    pub(crate) name: &'a str,
    /// The wanted settings. None stands for all.
    pub(crate) keys: BTreeSet<&'a str>,
}

pub(crate) struct Fetch<'a> {
    pub(crate) wait_ms: usize,
    pub(crate) bytes_min: usize,
    pub(crate) bytes_max: usize,
    pub(crate) partitions: Each<'a, FetchFrom>,
}

pub(crate) struct FetchFrom {
    /// The partition's epoch, as far as the client knows.
    pub(crate) believed: Option<Epoch>,
    pub(crate) offset: i64,
    /// The partition's own limit in bytes.
    pub(crate) limit: usize,
}

pub(crate) struct EpochQuestion {
    /// The partition's epoch, as far as the client knows.
    pub(crate) believed: Option<Epoch>,
    /// The epoch whose end the client asks for.
    pub(crate) wanted: Option<Epoch>,
}

#[derive(Clone, Copy)]
pub(crate) struct Commit<'a> {
    pub(crate) offset: i64,
    /// The epoch in which the client has got the offset.
    pub(crate) epoch: Option<Epoch>,
    /// A text of the client's own.
    pub(crate) metadata: &'a str,
}

/// Estimates the memory of a request of this length: the frame, a copy of its texts, and the parsed items. Only a producer's records may
/// be compressed, and nothing reads them.
pub(crate) fn memory_bytes(length: usize) -> usize {
    2 * length + (length / 4).min(ITEMS_MAX) * ITEM_BYTES
}

/// Also begins the response. Fields after the last one that matters stay unread.
pub(crate) fn decode(frame: &[u8]) -> Option<(Request<'_>, Response)> {
    let mut input = Input::new(frame);
    let (key, version, correlation_id) = (input.i16()?, input.i16()?, input.i32()?);
    let (api, oldest, newest) = APIS.into_iter().find(|(api, ..)| *api as i16 == key)?;
    if !(oldest..=newest).contains(&version) {
        // A client begins with its newest version, and learns ours from a refusal in version 0.
        let refusal =
            || (Request::ApiVersions(Code::UnsupportedVersion), Response::new(api, 0, correlation_id));
        return (api == Api::Versions).then(refusal);
    }
    input.version = version;
    let client_id = input.short_bytes()?;
    // The client id has its old form in all versions.
    input.is_flexible = api.is_flexible(version);
    input.skip_tags()?;
    Some((input.body(api, client_id)?, Response::new(api, version, correlation_id)))
}

/// A negative epoch stands for none.
fn known(epoch: i32) -> Option<Epoch> {
    (epoch >= 0).then_some(epoch)
}

impl<'a> Input<'a> {
    fn body(&mut self, api: Api, client_id: &[u8]) -> Option<Request<'a>> {
        Some(match api {
            Api::Versions => Request::ApiVersions(Code::None),
            Api::Metadata if self.is_null() => Request::Metadata(None),
            Api::Metadata => {
                Request::Metadata(Some(self.texts()?).filter(|all| self.version > 0 || !all.is_empty()))
            }
            Api::FindCoordinator => {
                let key = self.text()?;
                Request::FindCoordinator(matches!(self.since(1, 1)?, [] | [0]).then_some(key))
            }
            Api::ListOffsets => {
                let (_replica, _isolation) = (self.i32()?, self.since(2, 1)?);
                Request::ListOffsets(self.each(|input| {
                    let _epoch = input.since(4, 4)?;
                    input.i64()
                })?)
            }
            Api::Fetch => {
                let (_replica, wait_ms, bytes_min, bytes_max) =
                    (self.i32()?, self.size()?, self.size()?, self.size()?);
                let (_isolation, _session) = (self.take(1)?, self.since(7, 8)?);
                let partitions = self.each(|input| {
                    let believed = known(input.epoch(9)?);
                    let offset = input.i64()?;
                    let _log_start = input.since(5, 8)?;
                    Some(FetchFrom { believed, offset, limit: input.size()? })
                })?;
                Request::Fetch(Fetch { wait_ms, bytes_min, bytes_max, partitions })
            }
            Api::OffsetForLeaderEpoch => {
                let _replica = self.since(3, 4)?;
                Request::OffsetForLeaderEpoch(self.each(|input| {
                    Some(EpochQuestion { believed: known(input.i32()?), wanted: known(input.i32()?) })
                })?)
            }
            Api::OffsetCommit => {
                let from = self.membership(7)?;
                let _retention = self.take(if self.version <= 4 { 8 } else { 0 })?;
                let offsets = self.each(|input| {
                    Some(Commit {
                        offset: input.i64()?,
                        epoch: known(input.epoch(6)?),
                        metadata: input.text()?,
                    })
                })?;
                Request::OffsetCommit { from, offsets }
            }
            Api::OffsetFetch => {
                let group = self.text()?;
                let partitions = if self.is_null() { None } else { Some(self.each(|_| Some(()))?) };
                Request::OffsetFetch { group, partitions }
            }
            Api::DeleteGroups => Request::DeleteGroups(self.texts()?),
            Api::Produce => {
                let (_transaction, acks, _timeout) = (self.text()?, self.i16()?, self.i32()?);
                let partitions =
                    self.each(|input| input.size().and_then(|size| input.take(size)).map(drop))?;
                Request::Produce { acks, partitions }
            }
            Api::InitProducerId => Request::InitProducerId,
            Api::JoinGroup => Request::JoinGroup(self.join(client_id)?),
            Api::SyncGroup => {
                Request::SyncGroup { from: self.membership(3)?, assignments: self.named_bytes()? }
            }
            Api::Heartbeat => Request::Heartbeat(self.membership(3)?),
            Api::LeaveGroup => Request::LeaveGroup { group: self.text()?, member: self.text()? },
            Api::ConsumerGroupHeartbeat | Api::ShareGroupHeartbeat => Request::OtherGroupProtocol,
            Api::ListGroups => Request::ListGroups,
            Api::DescribeGroups => Request::DescribeGroups(self.texts()?),
            Api::DescribeConfigs => Request::DescribeConfigs(self.array(|input| {
                Some(Resource { kind: input.take(1)?[0], name: input.text()?, keys: input.texts()? })
            })?),
            Api::CreateTopics => Request::CreateTopics(self.array(Input::new_topic)?),
        })
    }

    /// Returns the name.
    fn new_topic(&mut self) -> Option<&'a str> {
        let name = self.text()?;
        let _partitions_and_replicas = self.take(6)?;
        let _placements = self.array(|input| input.i32().and(input.array(Input::i32)))?;
        let _settings = self.array(|input| input.text().and(input.text()))?;
        Some(name)
    }
}

/// Whether these bytes begin with the length and the key of a `FindCoordinator`.
pub(crate) fn is_find_coordinator(arrived: &[u8]) -> bool {
    arrived.get(4..6).is_some_and(|key| key == (Api::FindCoordinator as i16).to_be_bytes())
}
