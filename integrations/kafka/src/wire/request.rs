//! Decodes requests. Texts borrow from the frame, and no length from the wire decides an allocation.

use std::collections::BTreeSet;

use super::{APIS, Api, Code, Each, Response};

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
    /// Each offset has a text of the client's own.
    OffsetCommit {
        group: &'a str,
        offsets: Each<'a, (i64, &'a str)>,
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
    /// The offset, and the partition's own limit in bytes.
    pub(crate) partitions: Each<'a, (i64, usize)>,
}

/// Also begins the response. Fields after the last one that matters stay unread.
pub(crate) fn decode(frame: &[u8]) -> Option<(Request<'_>, Response)> {
    let mut input = Input { rest: frame, version: 0, items_left: ITEMS_MAX };
    let (key, version, correlation_id) = (input.i16()?, input.i16()?, input.i32()?);
    let (api, oldest, newest) = APIS.into_iter().find(|(api, ..)| *api as i16 == key)?;
    if !(oldest..=newest).contains(&version) {
        // A client begins with its newest version, and learns ours from a refusal in version 0.
        let refusal = || (Request::ApiVersions(Code::UnsupportedVersion), Response::new(0, correlation_id));
        return (api == Api::Versions).then(refusal);
    }
    input.version = version;
    let _client_id = input.short_bytes()?;
    Some((input.body(api)?, Response::new(version, correlation_id)))
}

struct Input<'a> {
    rest: &'a [u8],
    version: i16,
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
                    let (_epoch, offset, _log_start) = (input.since(9, 4)?, input.i64()?, input.since(5, 8)?);
                    Some((offset, input.size()?))
                })?;
                Request::Fetch(Fetch { wait_ms, bytes_min, bytes_max, partitions })
            }
            Api::OffsetCommit => {
                let (group, _generation, _member) = (self.text()?, self.i32()?, self.text()?);
                let _retention_or_instance = match self.version {
                    ..=4 => self.take(8)?,
                    5 | 6 => &[],
                    _ => self.short_bytes()?,
                };
                let offsets = self.each(|input| {
                    let (offset, _epoch) = (input.i64()?, input.since(6, 4)?);
                    Some((offset, input.text()?))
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

    /// A negative number counts as 0.
    fn size(&mut self) -> Option<usize> {
        Some(self.i32()?.max(0) as usize)
    }

    /// Null counts as empty.
    fn short_bytes(&mut self) -> Option<&'a [u8]> {
        self.i16().and_then(|length| self.take(length.max(0) as usize))
    }

    fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.short_bytes()?).ok()
    }

    /// Whether the next array is null.
    fn is_null(&self) -> bool {
        self.rest.starts_with(&[0xff; 4])
    }

    fn count(&mut self) -> Option<usize> {
        let count = self.size()?;
        self.items_left = self.items_left.checked_sub(count)?;
        Some(count)
    }

    fn texts(&mut self) -> Option<BTreeSet<&'a str>> {
        (0..self.count()?).map(|_| self.text()).collect()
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
