//! Encodes and decodes foca's messages, and records details that are visible only in them.
//!
//! A header or member is a length byte followed by its encoding, so that later versions can append
//! fields. foca does not expose its codec, the acks that it received or the generations that it
//! read, so the codec records them in [`Observed`], which it shares with the driver.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, BufMut};
use foca::{Header, Incarnation, Member, Message, State};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidegate_base::common::Actor;

use super::identity::Identity;
use super::round_trips::Probe;
use crate::wire::encoding::{Undecodable, decode, encode};

/// Observations of the codec, shared with the driver.
#[derive(Debug)]
pub struct Observed {
    /// The highest accepted generation, which advances with the clock.
    pub max_generation: u64,
    /// The member whose generation was rejected since this field was last cleared.
    pub rejected_member: Option<Identity>,
    /// Sender of the current datagram, which must match the sender in foca's header.
    pub sender: Option<Actor>,
    /// This node's actor and address, for detecting other claims on the address.
    pub local: (Actor, SocketAddr),
    /// This node's generation as last sent.
    pub generation: u64,
    /// The highest generation of another actor at this node's address, and that actor.
    pub address_claim: Option<(u64, Actor)>,
    /// Members that the current message declares dead, but whose death is not confirmed.
    pub unconfirmed_deaths: Vec<Identity>,
    /// Senders that know this node by a former generation.
    pub outdated_senders: Vec<Identity>,
    /// Acks read, direct or forwarded, since this was last taken.
    pub acks: u32,
    /// The last probe sent since this field was last taken.
    pub last_probe: Option<Probe>,
    /// The last direct ack received since this field was last taken.
    pub last_ack: Option<Probe>,
    /// The last member whose ack came through another node, since this field was last taken.
    pub last_indirect_ack: Option<Actor>,
    /// This node's incarnation as last sent: it grows when foca refutes a suspicion.
    pub incarnation: Incarnation,
}

/// Encodes and decodes for foca.
#[derive(Debug)]
pub struct SwimCodec(pub Arc<Mutex<Observed>>);

/// Why a message cannot be encoded or decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The encoding or an identity in it is invalid.
    #[error(transparent)]
    Undecodable(#[from] Undecodable),
    /// A generation more than a day ahead.
    #[error("generation is too far in the future")]
    FutureGeneration,
    /// No room in the datagram; foca then sends it with the next one.
    #[error("buffer is full")]
    BufferFull,
}

impl Observed {
    /// Creates an empty record for the local node `identity`.
    fn new(identity: Identity) -> Self {
        Observed {
            max_generation: u64::MAX,
            rejected_member: None,
            sender: None,
            local: (identity.actor, identity.address),
            generation: identity.generation,
            address_claim: None,
            unconfirmed_deaths: Vec::new(),
            outdated_senders: Vec::new(),
            acks: 0,
            last_probe: None,
            last_ack: None,
            last_indirect_ack: None,
            incarnation: 0,
        }
    }
}

impl SwimCodec {
    /// The codec of the node `identity`.
    pub fn new(identity: Identity) -> Self {
        SwimCodec(Arc::new(Mutex::new(Observed::new(identity))))
    }

    /// Validates an identity, and records it if it claims this node's address.
    pub fn validate_identity(&self, identity: &Identity) -> Result<(), CodecError> {
        if !identity.is_valid() {
            return Err(Undecodable.into());
        }
        let mut observed = self.0.lock();
        if identity.generation > observed.max_generation {
            observed.rejected_member = Some(*identity);
            return Err(CodecError::FutureGeneration);
        }
        let (local, address) = observed.local;
        let address_claim = (identity.generation, identity.actor);
        if identity.address == address
            && identity.actor != local
            && observed.address_claim < Some(address_claim)
        {
            observed.address_claim = Some(address_claim);
        }
        Ok(())
    }
}

impl foca::Codec<Identity> for SwimCodec {
    type Error = CodecError;

    /// Encodes the header, and records this node's incarnation and generation and any probe being
    /// sent.
    fn encode_header(
        &mut self,
        header: &Header<Identity>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        {
            let mut observed = self.0.lock();
            observed.incarnation = header.src_incarnation;
            observed.generation = header.src.generation;
            if let Message::Ping(number) = header.message {
                observed.last_probe = Some((header.dst.actor, number));
            }
        }
        encode_length_prefixed(header, buf)
    }

    /// Decodes and validates the header. Also records acks, and senders that address an outdated
    /// generation of this node.
    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<Identity>, CodecError> {
        let header: Header<Identity> = decode_length_prefixed(buf)?;
        self.validate_identity(&header.src)?;
        if self.0.lock().sender.is_some_and(|sender| sender != header.src.actor) {
            return Err(Undecodable.into());
        }
        {
            let mut observed = self.0.lock();
            let (local, address) = observed.local;
            let generation = observed.generation;
            let to = &header.dst;
            if (to.actor, to.address) == (local, address) && to.generation < generation {
                observed.outdated_senders.push(header.src);
            }
        }
        match &header.message {
            Message::Ack(number) => {
                let mut observed = self.0.lock();
                observed.acks += 1;
                observed.last_ack = Some((header.src.actor, *number));
            }
            Message::ForwardedAck { origin, .. } => {
                let mut observed = self.0.lock();
                observed.acks += 1;
                observed.last_indirect_ack = Some(origin.actor);
            }
            Message::PingReq { target: other, .. }
            | Message::IndirectPing { origin: other, .. }
            | Message::IndirectAck { target: other, .. } => self.validate_identity(other)?,
            _ => {}
        }
        Ok(header)
    }

    fn encode_member(
        &mut self,
        member: &Member<Identity>,
        buf: impl BufMut,
    ) -> Result<(), CodecError> {
        encode_length_prefixed(member, buf)
    }

    /// Decodes a member update. A report of a death that is not confirmed yet is replaced by an
    /// update that has no effect.
    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<Identity>, CodecError> {
        let member: Member<Identity> = decode_length_prefixed(buf)?;
        self.validate_identity(member.id())?;
        if member.state() == State::Down && self.0.lock().unconfirmed_deaths.contains(member.id()) {
            // Alive at incarnation 0 has no effect on an active member.
            return Ok(Member::new(*member.id(), 0, State::Alive));
        }
        Ok(member)
    }
}

/// Returns the member updates in a message, up to the first that cannot be decoded.
pub fn decode_member_updates(message: &[u8]) -> Vec<Member<Identity>> {
    // Skip the header, then read the number of members.
    let rest = message.split_first().and_then(|(length, rest)| rest.get(usize::from(*length)..));
    let Some((count, mut rest)) = rest.and_then(|rest| rest.split_first_chunk()) else {
        return Vec::new();
    };
    (0..u16::from_be_bytes(*count)).map_while(|_| decode_length_prefixed(&mut rest).ok()).collect()
}

fn encode_length_prefixed<T: Serialize>(value: &T, mut buf: impl BufMut) -> Result<(), CodecError> {
    let mut body = Vec::with_capacity(128);
    encode(value, &mut body);
    let length = u8::try_from(body.len()).map_err(|_| CodecError::BufferFull)?;
    if buf.remaining_mut() < body.len() + 1 {
        return Err(CodecError::BufferFull);
    }
    buf.put_u8(length);
    buf.put_slice(&body);
    Ok(())
}

fn decode_length_prefixed<T: DeserializeOwned>(mut buf: impl Buf) -> Result<T, CodecError> {
    if buf.remaining() == 0 {
        return Err(Undecodable.into());
    }
    let length = usize::from(buf.get_u8());
    if buf.remaining() < length {
        return Err(Undecodable.into());
    }
    let mut body = [0; u8::MAX as usize];
    buf.copy_to_slice(&mut body[..length]);
    Ok(decode(&body[..length])?)
}
