//! The bytes of Kafka's protocol. Of its *flexible* versions, with short lengths and tagged fields, only Metadata 9
//! is offered: clients ignore the leader epochs of a broker that lacks it. Two refused requests have no other versions.

pub(crate) mod request;
pub(crate) mod groups;
mod input;
pub(crate) mod batch;

/// The kinds of requests, by their keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Api {
    Produce = 0,
    Fetch = 1,
    ListOffsets = 2,
    Metadata = 3,
    OffsetCommit = 8,
    OffsetFetch = 9,
    FindCoordinator = 10,
    JoinGroup = 11,
    Heartbeat = 12,
    LeaveGroup = 13,
    SyncGroup = 14,
    DescribeGroups = 15,
    ListGroups = 16,
    Versions = 18,
    CreateTopics = 19,
    InitProducerId = 22,
    OffsetForLeaderEpoch = 23,
    DescribeConfigs = 32,
    DeleteGroups = 42,
    ConsumerGroupHeartbeat = 68,
    ShareGroupHeartbeat = 76,
}

impl Api {
    fn is_flexible(self, version: i16) -> bool {
        matches!(
            (self, version),
            (Api::Metadata, 9..) | (Api::ConsumerGroupHeartbeat | Api::ShareGroupHeartbeat, _)
        )
    }
}

/// The oldest and the newest version of each request. The refused ones are listed, too: otherwise librdkafka waits for another broker,
/// and without `Produce` it does not even read.
pub(crate) const APIS: [(Api, i16, i16); 21] = [
    (Api::Produce, 3, 8),
    (Api::Fetch, 4, 11),
    (Api::ListOffsets, 1, 5),
    (Api::Metadata, 0, 9),
    (Api::OffsetCommit, 2, 7),
    (Api::OffsetFetch, 1, 5),
    (Api::FindCoordinator, 0, 2),
    (Api::JoinGroup, 0, 5),
    (Api::Heartbeat, 0, 3),
    (Api::LeaveGroup, 0, 2),
    (Api::SyncGroup, 0, 3),
    (Api::DescribeGroups, 0, 4),
    (Api::ListGroups, 0, 2),
    (Api::Versions, 0, 2),
    (Api::CreateTopics, 0, 4),
    (Api::InitProducerId, 0, 1),
    (Api::OffsetForLeaderEpoch, 2, 3),
    (Api::DescribeConfigs, 0, 2),
    (Api::DeleteGroups, 0, 1),
    (Api::ConsumerGroupHeartbeat, 0, 1),
    (Api::ShareGroupHeartbeat, 1, 1),
];

/// Kafka's error codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    None = 0,
    OffsetOutOfRange = 1,
    CorruptMessage = 2,
    UnknownTopicOrPartition = 3,
    LeaderNotAvailable = 5,
    /// Makes a client ask for the leader again.
    NotLeaderOrFollower = 6,
    OffsetMetadataTooLarge = 12,
    /// Makes a client ask the same coordinator again.
    CoordinatorLoadInProgress = 14,
    CoordinatorNotAvailable = 15,
    /// Makes a client ask for the coordinator again.
    NotCoordinator = 16,
    IllegalGeneration = 22,
    InconsistentGroupProtocol = 23,
    InvalidGroupId = 24,
    UnknownMemberId = 25,
    InvalidSessionTimeout = 26,
    RebalanceInProgress = 27,
    InvalidCommitOffsetSize = 28,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    UnsupportedVersion = 35,
    TopicAlreadyExists = 36,
    InvalidRequest = 42,
    PolicyViolation = 44,
    TransactionalIdAuthorizationFailed = 53,
    NonEmptyGroup = 68,
    GroupIdNotFound = 69,
    /// Makes a client ask for the new epoch, and check its offset.
    FencedLeaderEpoch = 74,
    UnknownLeaderEpoch = 75,
    GroupMaxSizeReached = 81,
    FencedInstanceId = 82,
}

impl Code {
    pub(crate) fn of<T>(result: &Result<T, Code>) -> Code {
        *result.as_ref().err().unwrap_or(&Code::None)
    }
}

/// A [leader epoch](crate::epochs). It is never negative.
pub(crate) type Epoch = i32;

/// A topic, and the number of one of its partitions.
pub(crate) type PartitionId<'a> = (&'a str, i32);

/// A value for each of some partitions.
pub(crate) type Each<'a, T> = Vec<(PartitionId<'a>, T)>;

/// A response while it is written.
#[derive(Clone)]
pub(crate) struct Response {
    version: i16,
    is_flexible: bool,
    bytes: Vec<u8>,
}

impl Response {
    fn new(api: Api, version: i16, correlation_id: i32) -> Response {
        let mut response = Response { version, is_flexible: api.is_flexible(version), bytes: vec![0; 4] };
        response.i32(correlation_id).no_tags();
        response
    }

    /// Fills in the length.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        let length = self.bytes.len() as u32 - 4;
        self.bytes[..4].copy_from_slice(&length.to_be_bytes());
        self.bytes
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.extend_from_slice(bytes);
        self
    }

    pub(crate) fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn code(&mut self, code: Code) -> &mut Self {
        self.i16(code as i16)
    }

    pub(crate) fn text(&mut self, text: &str) -> &mut Self {
        if self.is_flexible {
            self.count(text.len());
        } else {
            self.i16(text.len() as i16);
        }
        self.raw(text.as_bytes())
    }

    pub(crate) fn no_text(&mut self) -> &mut Self {
        if self.is_flexible { self.varint(0) } else { self.i16(-1) }
    }

    pub(crate) fn optional_text(&mut self, text: Option<&str>) -> &mut Self {
        match text {
            Some(text) => self.text(text),
            None => self.no_text(),
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.count(bytes.len()).raw(bytes)
    }

    pub(crate) fn version(&self) -> i16 {
        self.version
    }

    /// Begins an array, or a field of bytes.
    pub(crate) fn count(&mut self, count: usize) -> &mut Self {
        if self.is_flexible { self.varint(count + 1) } else { self.i32(count as i32) }
    }

    /// Ends a structure.
    pub(crate) fn no_tags(&mut self) -> &mut Self {
        if self.is_flexible { self.varint(0) } else { self }
    }

    fn varint(&mut self, value: usize) -> &mut Self {
        put_unsigned(&mut self.bytes, value as u64);
        self
    }

    /// Writes fields that exist from this version on.
    pub(crate) fn since(&mut self, version: i16, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        if self.version >= version { write(self) } else { self }
    }

    /// Writes the time for which a client should pause: none.
    pub(crate) fn throttle(&mut self, since: i16) -> &mut Self {
        self.since(since, |out| out.i32(0))
    }

    pub(crate) fn epoch(&mut self, since: i16, epoch: Option<Epoch>) -> &mut Self {
        self.since(since, |out| out.i32(epoch.unwrap_or(-1)))
    }

    /// Writes an array of topics with their partitions. `write` adds what follows a partition's number.
    pub(crate) fn each<T>(
        &mut self,
        all: &[(PartitionId<'_>, T)],
        write: impl Fn(&mut Self, &T),
    ) -> &mut Self {
        self.by_topic(all, |out, number, value| write(out.i32(number), value))
    }

    /// Like [`Response::each`], but `write` also writes the partition's number.
    pub(crate) fn by_topic<T>(
        &mut self,
        all: &[(PartitionId<'_>, T)],
        write: impl Fn(&mut Self, i32, &T),
    ) -> &mut Self {
        let topics = || all.chunk_by(|((one, _), _), ((other, _), _)| one == other);
        self.count(topics().count());
        for partitions in topics() {
            let ((topic, _), _) = partitions[0];
            self.text(topic).count(partitions.len());
            for ((_, number), value) in partitions {
                write(self, *number, value);
            }
        }
        self
    }
}

/// Writes seven bits in each byte, the lowest first.
fn put_unsigned(out: &mut Vec<u8>, mut rest: u64) {
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}
