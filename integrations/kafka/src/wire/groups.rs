//! Decodes the requests of the members of consumer groups.

use std::time::Duration;

use super::input::Input;

/// The protocols of all members are compared with each other. Clients have a handful.
const PROTOCOLS_MAX: usize = 32;

/// A member's id begins with this many bytes of its client id.
const CLIENT_ID_BYTES_MAX: usize = 128;

/// Who a client believes to be.
#[derive(Clone, Copy)]
pub(crate) struct Membership<'a> {
    pub(crate) group: &'a str,
    pub(crate) generation: i32,
    pub(crate) member: &'a str,
    /// The `group.instance.id` of a static member.
    pub(crate) instance: Option<&'a str>,
}

impl Membership<'_> {
    /// Whether the client assigns its partitions itself, or is a tool.
    pub(crate) fn is_outsider(self) -> bool {
        self.generation < 0 || self.member.is_empty()
    }
}

pub(crate) struct Join<'a> {
    pub(crate) group: &'a str,
    /// Empty for a new member.
    pub(crate) member: &'a str,
    pub(crate) instance: Option<&'a str>,
    pub(crate) client_id: String,
    pub(crate) session: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) protocol_type: &'a str,
    pub(crate) protocols: Vec<(&'a str, &'a [u8])>,
}

impl<'a> Input<'a> {
    pub(super) fn membership(&mut self, instance_since: i16) -> Option<Membership<'a>> {
        Some(Membership {
            group: self.text()?,
            generation: self.i32()?,
            member: self.text()?,
            instance: self.instance(instance_since)?,
        })
    }

    pub(super) fn join(&mut self, client_id: &[u8]) -> Option<Join<'a>> {
        let group = self.text()?;
        let session = self.duration()?;
        Some(Join {
            group,
            session,
            rebalance_timeout: if self.version >= 1 { self.duration()? } else { session },
            member: self.text()?,
            instance: self.instance(5)?,
            protocol_type: self.text()?,
            protocols: self.named_bytes().filter(|all| all.len() <= PROTOCOLS_MAX)?,
            client_id: String::from_utf8_lossy(&client_id[..client_id.len().min(CLIENT_ID_BYTES_MAX)])
                .into_owned(),
        })
    }

    /// Protocols with their metadata, or members with their assignments.
    pub(super) fn named_bytes(&mut self) -> Option<Vec<(&'a str, &'a [u8])>> {
        self.array(|input| Some((input.text()?, input.size().and_then(|size| input.take(size))?)))
    }

    fn instance(&mut self, since: i16) -> Option<Option<&'a str>> {
        let text = if self.version >= since { self.text()? } else { "" };
        Some(Some(text).filter(|text| !text.is_empty()))
    }

    fn duration(&mut self) -> Option<Duration> {
        Some(Duration::from_millis(self.size()? as u64))
    }
}
