//! Translates the sessions and keys in the propose stream of one [tenant](crate::session::scope).

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use crate::format::codec::{Bincode, Codec};
use crate::format::identity::GroupId;
use crate::format::link::LinkId;
use crate::format::note::Note;
use crate::format::once::{FIRST_MARKED, Once};
use crate::format::record::{Number, RecordRef, records_in};
use crate::format::reply::{Reply, push_reply, replies};
use crate::ports::access::{Action, Caller, Denied};
use crate::ports::tenants::{Target, Tenants};
use crate::ports::transport::{Outcome, ProposalKind, ProposeReply, ProposeRequest};
use crate::session::scope::{KeyScope, SessionCipher};
use crate::session::{Opened, Opening};

pub(crate) struct TenantStream {
    keys: KeyScope,
    sessions: SessionCipher,
    may_link: Result<(), Denied>,
    /// The last token with its session. Most streams have only one.
    last_token: Option<(u64, u64)>,
    /// The caller's id and the kind of each unanswered request, by an id of this stream's own. With two equal ids, a
    /// caller could pass the reply to a command off as a new session, and get the token for any id.
    unanswered: BTreeMap<u64, (u64, ProposalKind)>,
    last_id: u64,
}

impl TenantStream {
    pub(crate) fn new(tenants: &Tenants, caller: &Caller, group: GroupId) -> TenantStream {
        TenantStream {
            keys: Tenants::keys_of(caller),
            sessions: tenants.sessions_of(caller, group),
            may_link: tenants.check(caller, Action::Propose, Target::FeedsAndJobs),
            last_token: None,
            unanswered: BTreeMap::new(),
            last_id: 0,
        }
    }

    pub(super) fn renumber(&mut self, request: &mut ProposeRequest) {
        self.last_id += 1;
        self.unanswered.insert(self.last_id, (request.id, request.kind));
        request.id = self.last_id;
    }

    /// Returns the batch for the log. The request must have passed its checks.
    pub(super) fn batch_of(&mut self, request: &ProposeRequest) -> Result<Bytes, Denied> {
        let mut batch = BytesMut::with_capacity(request.batch.len());
        for record in records_in(&request.batch).flatten() {
            match request.kind {
                ProposalKind::Commands => {
                    // Only a node's own client sends the items of a batch.
                    let note = record
                        .note
                        .filter(|_| matches!(Note::of(record), Some(Note::Key(_) | Note::Request(_))));
                    RecordRef { number: self.number(record.number)?, note, ..record }.push_to(&mut batch);
                }
                ProposalKind::Openings => {
                    let note = match Note::of(record) {
                        Some(Note::Close(token)) if (1..FIRST_MARKED).contains(&token) => {
                            Some(Note::Close(self.sessions.session_of(token)).encode())
                        }
                        _ => None,
                    };
                    let payload = &self.opening(record.payload);
                    RecordRef { number: record.number, note: note.as_ref(), payload }.push_to(&mut batch);
                }
            }
        }
        Ok(batch.freeze())
    }

    fn number(&mut self, number: Number) -> Result<Number, Denied> {
        if number == Number::NONE {
            return Ok(number);
        }
        if LinkId::of(number).is_some() {
            return self.may_link.clone().map(|()| number);
        }
        if Once::marks(number) {
            return Ok(self.keys.once(number));
        }
        let session = match self.last_token {
            Some((token, session)) if token == number.session => session,
            _ => self.sessions.session_of(number.session),
        };
        self.last_token = Some((number.session, session));
        Ok(Number { session, ..number })
    }

    fn opening(&self, payload: &[u8]) -> Vec<u8> {
        let mut opening: Opening = Bincode::decode(payload).expect("the opening was checked");
        if !opening.name.is_empty() {
            opening.name = self.keys.name(&opening.name);
        }
        Bincode::encode(&opening).expect("an opening is plain data")
    }

    pub(super) fn translate_reply(&mut self, reply: &mut ProposeReply) {
        let Some((id, kind)) = self.unanswered.remove(&reply.id) else { return };
        reply.id = id;
        if kind == ProposalKind::Openings {
            self.hand_out_tokens(&mut reply.outcome);
        }
    }

    fn hand_out_tokens(&self, outcome: &mut Outcome) {
        match outcome {
            Outcome::Committed { replies: batch, .. } => {
                let mut translated = BytesMut::new();
                for reply in replies(batch.clone()) {
                    match reply {
                        Reply::Reply(bytes) => push_reply(&mut translated, Ok(&self.opened(&bytes))),
                        Reply::Undecodable(reason) => push_reply(&mut translated, Err(&reason)),
                    }
                }
                *batch = translated.freeze();
            }
            Outcome::Parts(parts) => {
                parts.iter_mut().for_each(|part| self.hand_out_tokens(&mut part.outcome))
            }
            _ => {}
        }
    }

    fn opened(&self, reply: &[u8]) -> Vec<u8> {
        let Ok(Opened::Session(session)) = Bincode::decode(reply) else { return reply.to_vec() };
        Bincode::encode(&Opened::Session(self.sessions.token_of(session))).expect("a reply is plain data")
    }
}
