//! The bytes of Kafka's protocol. Only its versions without tagged fields are offered: clients need no others.

pub(crate) mod request;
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
    Versions = 18,
    InitProducerId = 22,
    DeleteGroups = 42,
}

/// The oldest and the newest version of each request. The refused ones are listed, too: otherwise librdkafka waits for another broker,
/// and without `Produce` it does not even read.
pub(crate) const APIS: [(Api, i16, i16); 14] = [
    (Api::Produce, 3, 8),
    (Api::Fetch, 4, 11),
    (Api::ListOffsets, 1, 5),
    (Api::Metadata, 0, 8),
    (Api::OffsetCommit, 2, 7),
    (Api::OffsetFetch, 1, 5),
    (Api::FindCoordinator, 0, 2),
    (Api::JoinGroup, 0, 5),
    (Api::Heartbeat, 0, 3),
    (Api::LeaveGroup, 0, 2),
    (Api::SyncGroup, 0, 3),
    (Api::Versions, 0, 2),
    (Api::InitProducerId, 0, 1),
    (Api::DeleteGroups, 0, 1),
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
    CoordinatorNotAvailable = 15,
    /// Makes a client ask for the coordinator again.
    NotCoordinator = 16,
    InvalidGroupId = 24,
    InvalidCommitOffsetSize = 28,
    TopicAuthorizationFailed = 29,
    GroupAuthorizationFailed = 30,
    ClusterAuthorizationFailed = 31,
    UnsupportedVersion = 35,
    PolicyViolation = 44,
    TransactionalIdAuthorizationFailed = 53,
    GroupIdNotFound = 69,
}

impl Code {
    pub(crate) fn of<T>(result: &Result<T, Code>) -> Code {
        *result.as_ref().err().unwrap_or(&Code::None)
    }
}

/// A topic, and the number of one of its partitions.
pub(crate) type PartitionId<'a> = (&'a str, i32);

/// A value for each of some partitions.
pub(crate) type Each<'a, T> = Vec<(PartitionId<'a>, T)>;

/// A response while it is written.
pub(crate) struct Response {
    version: i16,
    bytes: Vec<u8>,
}

impl Response {
    fn new(version: i16, correlation_id: i32) -> Response {
        Response { version, bytes: [[0; 4], correlation_id.to_be_bytes()].concat() }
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
        self.i16(text.len() as i16).raw(text.as_bytes())
    }

    pub(crate) fn no_text(&mut self) -> &mut Self {
        self.i16(-1)
    }

    /// Begins an array, or a field of bytes.
    pub(crate) fn count(&mut self, count: usize) -> &mut Self {
        self.i32(count as i32)
    }

    /// Writes fields that exist from this version on.
    pub(crate) fn since(&mut self, version: i16, write: impl FnOnce(&mut Self) -> &mut Self) -> &mut Self {
        if self.version >= version { write(self) } else { self }
    }

    /// Writes the time for which a client should pause: none.
    pub(crate) fn throttle(&mut self, since: i16) -> &mut Self {
        self.since(since, |out| out.i32(0))
    }

    /// Writes an unknown leader epoch. A client sees only committed records, so it need not look for truncations.
    pub(crate) fn epoch(&mut self, since: i16) -> &mut Self {
        self.since(since, |out| out.i32(-1))
    }

    /// Writes an array of topics with their partitions. `write` adds what follows a partition's number.
    pub(crate) fn each<T>(
        &mut self,
        all: &[(PartitionId<'_>, T)],
        write: impl Fn(&mut Self, &T),
    ) -> &mut Self {
        let topics = || all.chunk_by(|((one, _), _), ((other, _), _)| one == other);
        self.count(topics().count());
        for partitions in topics() {
            let ((topic, _), _) = partitions[0];
            self.text(topic).count(partitions.len());
            for ((_, number), value) in partitions {
                write(self.i32(*number), value);
            }
        }
        self
    }
}
