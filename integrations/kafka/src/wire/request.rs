//! Decodes requests. Texts borrow from the frame, and no length from the wire decides an allocation.

use std::collections::BTreeSet;

use super::{APIS, Api, Code, Each, Epoch, Response};

/// Maximum number of topics and partitions in one request. It is enough for the commands and the events of all groups of a cluster.
const ITEMS_MAX: usize = 10_000;

/// Names are compared for each partition, so they must be short. Valid ones are shorter still.
const TOPIC_BYTES_MAX: usize = 1024;

pub(crate) enum Request<'a> {
    ApiVersions(Code),
    /// `None` asks for all topics.
    Metadata(Option<BTreeSet<&'a str>>),
    FindCoordinator {
        is_for_group: bool,
    },
    ListOffsets(Each<'a, i64>),
    Fetch(Fetch<'a>),
    OffsetForLeaderEpoch(Each<'a, EpochQuestion>),
    OffsetCommit {
        group: &'a str,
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
    Membership(Api),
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

pub(crate) struct Commit<'a> {
    pub(crate) offset: i64,
    /// The epoch in which the client has got the offset.
    pub(crate) epoch: Option<Epoch>,
    /// A text of the client's own.
    pub(crate) metadata: &'a str,
}

/// Also begins the response. Fields after the last one that matters stay unread.
pub(crate) fn decode(frame: &[u8]) -> Option<(Request<'_>, Response)> {
    let mut input = Input { rest: frame, version: 0, is_flexible: false, items_left: ITEMS_MAX };
    let (key, version, correlation_id) = (input.i16()?, input.i16()?, input.i32()?);
    let (api, oldest, newest) = APIS.into_iter().find(|(api, ..)| *api as i16 == key)?;
    if !(oldest..=newest).contains(&version) {
        // A client begins with its newest version, and learns ours from a refusal in version 0.
        let refusal =
            || (Request::ApiVersions(Code::UnsupportedVersion), Response::new(api, 0, correlation_id));
        return (api == Api::Versions).then(refusal);
    }
    input.version = version;
    let _client_id = input.short_bytes()?;
    // The client id has its old form in all versions.
    input.is_flexible = api.is_flexible(version);
    input.skip_tags()?;
    Some((input.body(api)?, Response::new(api, version, correlation_id)))
}

/// A negative epoch stands for none.
fn known(epoch: i32) -> Option<Epoch> {
    (epoch >= 0).then_some(epoch)
}

struct Input<'a> {
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    items_left: usize,
}

impl<'a> Input<'a> {
    fn body(&mut self, api: Api) -> Option<Request<'a>> {
        Some(match api {
            Api::Versions => Request::ApiVersions(Code::None),
            Api::Metadata if self.is_null() => Request::Metadata(None),
            Api::Metadata => {
                Request::Metadata(Some(self.texts()?).filter(|all| self.version > 0 || !all.is_empty()))
            }
            Api::FindCoordinator => {
                let (_key, kind) = (self.text()?, self.since(1, 1)?);
                Request::FindCoordinator { is_for_group: matches!(kind, [] | [0]) }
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
                let (group, _generation, _member) = (self.text()?, self.i32()?, self.text()?);
                let _retention_or_instance = match self.version {
                    ..=4 => self.take(8)?,
                    5 | 6 => &[],
                    _ => self.short_bytes()?,
                };
                let offsets = self.each(|input| {
                    Some(Commit {
                        offset: input.i64()?,
                        epoch: known(input.epoch(6)?),
                        metadata: input.text()?,
                    })
                })?;
                Request::OffsetCommit { group, offsets }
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
            Api::JoinGroup | Api::Heartbeat | Api::LeaveGroup | Api::SyncGroup => Request::Membership(api),
        })
    }

    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..bytes)
    }

    /// Takes a field that exists from this version on.
    fn since(&mut self, version: i16, bytes: usize) -> Option<&'a [u8]> {
        self.take(if self.version >= version { bytes } else { 0 })
    }

    fn i16(&mut self) -> Option<i16> {
        self.take(2)?.try_into().ok().map(i16::from_be_bytes)
    }

    fn i32(&mut self) -> Option<i32> {
        self.take(4)?.try_into().ok().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Option<i64> {
        self.take(8)?.try_into().ok().map(i64::from_be_bytes)
    }

    fn epoch(&mut self, since: i16) -> Option<i32> {
        if self.version >= since { self.i32() } else { Some(-1) }
    }

    /// Four bytes are enough for any length within a request.
    fn varint(&mut self) -> Option<usize> {
        let last = self.rest.iter().take(4).position(|byte| *byte < 0x80)?;
        Some(self.take(last + 1)?.iter().rev().fold(0, |value, byte| value << 7 | usize::from(byte & 0x7f)))
    }

    /// A length in a flexible version. Null counts as 0.
    fn short_length(&mut self) -> Option<usize> {
        Some(self.varint()?.saturating_sub(1))
    }

    /// Passes the tagged fields at the end of a structure.
    fn skip_tags(&mut self) -> Option<()> {
        if self.is_flexible {
            for _ in 0..self.varint()? {
                let _tag = self.varint()?;
                let length = self.varint()?;
                self.take(length)?;
            }
        }
        Some(())
    }

    /// A negative number counts as 0.
    fn size(&mut self) -> Option<usize> {
        Some(self.i32()?.max(0) as usize)
    }

    /// Null counts as empty.
    fn short_bytes(&mut self) -> Option<&'a [u8]> {
        let length = if self.is_flexible { self.short_length()? } else { self.i16()?.max(0) as usize };
        self.take(length)
    }

    fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.short_bytes()?).ok()
    }

    /// Whether the next array is null.
    fn is_null(&self) -> bool {
        self.rest.starts_with(if self.is_flexible { &[0] } else { &[0xff; 4] })
    }

    fn count(&mut self) -> Option<usize> {
        let count = if self.is_flexible { self.short_length()? } else { self.size()? };
        self.items_left = self.items_left.checked_sub(count)?;
        Some(count)
    }

    fn texts(&mut self) -> Option<BTreeSet<&'a str>> {
        (0..self.count()?).map(|_| self.text().and_then(|text| self.skip_tags().map(|()| text))).collect()
    }

    /// Reads an array of topics with their partitions. A repeated partition counts once, so that it cannot inflate the response.
    fn each<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Each<'a, T>> {
        let (mut all, mut seen) = (Vec::new(), BTreeSet::new());
        for _ in 0..self.count()? {
            let topic = self.text().filter(|topic| topic.len() <= TOPIC_BYTES_MAX)?;
            for _ in 0..self.count()? {
                let (number, value) = (self.i32()?, read(self)?);
                if seen.insert((number, topic)) {
                    all.push(((topic, number), value));
                }
            }
        }
        Some(all)
    }
}
