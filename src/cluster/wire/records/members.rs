//! Records of members: joining, descriptions of nodes, and views of the members.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::base::Actor;
use crate::cluster::membership::identity::Identity;
use crate::cluster::transport::keyring::MOST_KEYS;
use crate::cluster::wire::encoding::Undecodable;
use crate::cluster::wire::overrides::OverridesDigest;
use crate::cluster::wire::text::showable;

/// Request to become a member. Without a right nonce it gets a challenge, sent to the address that
/// it claims: so an address is accepted only when its holder answers there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The joiner's identity.
    pub identity: Identity,
    /// From the challenge; 0 at first.
    pub nonce: u64,
    /// Its description.
    pub meta: Meta,
}

/// The answer to a join without a right nonce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The joiner.
    pub to: Actor,
    /// The address that it claims: a node with another address ignores the challenge.
    pub claimed: SocketAddr,
    /// The address that the join came from: not always the claimed one.
    pub asked_from: SocketAddr,
    /// Its name.
    pub name: String,
    /// To be sent back.
    pub nonce: u64,
    /// The highest generation known for the claimed address; a lower one loses.
    pub highest: u64,
}

/// Refusal of a node whose claimed address is another one's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refused {
    /// The refused boot.
    pub to: Actor,
    /// The name of the node that holds the claimed address.
    pub holder: String,
}

/// Description of a node: a register of a single writer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The writer.
    pub actor: Actor,
    /// Grows with every change.
    pub seq: u64,
    /// Node name.
    pub name: String,
    /// Digest of its configuration.
    pub digest: String,
    /// Version of the program.
    pub version: String,
    /// Ids of its keys, the one that seals first; none in plaintext.
    pub keys: Vec<u8>,
    /// Address of its push/pull listener, over TCP.
    pub sync: Option<SocketAddr>,
}

/// Notice before a node drains and leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaving {
    /// The node that leaves.
    pub actor: Actor,
}

/// Digest of a view of the members: equal views have equal digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewDigest {
    /// Active members, the sender included.
    pub count: u32,
    /// Of all their actors and generations, in any order.
    pub hash: u64,
    /// Whether it answers a digest: a recipient with another view then sends its own, but no
    /// further digest.
    pub answer: bool,
}

/// Active members, as many as fit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewPart {
    /// As foca knows them.
    pub members: Vec<foca::Member<Identity>>,
}

/// Digest of a node's state, which begins a push/pull: equal states need not be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// Active members.
    pub view: ViewDigest,
    /// Sum over their descriptions, in any order.
    pub metas: u64,
    /// Overrides.
    pub overrides: OverridesDigest,
}

/// Digest of the members that a node knows to be gone: who knows the same ones need not be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GoneDigest {
    /// Sum over them, in any order.
    pub sum: u64,
    /// The same sum over the forgotten members; `None` from a version that keeps none.
    /// Only the last field may be omitted, because fields are identified by position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten: Option<u64>,
}

/// A member that is gone, as others remember it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gone {
    /// As it was last known.
    pub identity: Identity,
    /// It had announced that it leaves.
    pub left: bool,
    /// For how long it is gone, milliseconds.
    pub ago_ms: u64,
    /// Its description.
    pub meta: Meta,
    /// Whether this is the tombstone of a member that an operator forgot.
    /// Only the last field may be omitted, because fields are identified by position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forgotten: bool,
}

impl Join {
    pub(super) fn checked(self) -> Result<Join, Undecodable> {
        let meta = self.meta.checked()?;
        let same = self.identity.actor == meta.actor;
        if same { Ok(Join { meta, ..self }) } else { Err(Undecodable) }
    }
}

impl Meta {
    pub(super) fn checked(self) -> Result<Meta, Undecodable> {
        let good = [&self.name, &self.digest, &self.version].into_iter().all(|text| showable(text))
            && self.keys.len() <= MOST_KEYS;
        if good { Ok(self) } else { Err(Undecodable) }
    }
}

impl Gone {
    pub(super) fn checked(self) -> Result<Gone, Undecodable> {
        let meta = self.meta.checked()?;
        let good = self.identity.actor == meta.actor && self.identity.plausible();
        if good { Ok(Gone { meta, ..self }) } else { Err(Undecodable) }
    }
}

impl Challenge {
    pub(super) fn checked(self) -> Result<Challenge, Undecodable> {
        if showable(&self.name) { Ok(self) } else { Err(Undecodable) }
    }
}

impl Refused {
    pub(super) fn checked(self) -> Result<Refused, Undecodable> {
        if showable(&self.holder) { Ok(self) } else { Err(Undecodable) }
    }
}
