//! Membership records: joins, node metadata and membership views.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidegate_base::common::Actor;

use crate::membership::identity::Identity;
use crate::transport::keyring::MAX_KEYS;
use crate::wire::encoding::Undecodable;
use crate::wire::overrides::OverridesDigest;
use crate::wire::text::is_safe_to_display;

/// A request to become a member. A request without a valid nonce triggers a challenge to the
/// claimed address, so an address is accepted only if the node responds from there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The joiner's identity.
    pub identity: Identity,
    /// The nonce from the challenge, or 0 in the first request.
    pub nonce: u64,
    /// The joiner's metadata.
    pub meta: Meta,
}

/// The response to a join request without a valid nonce.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// The joiner.
    pub to: Actor,
    /// The address that the joiner claims. A node with a different address ignores the challenge.
    pub claimed_address: SocketAddr,
    /// The source address of the join request, which may differ from the claimed address.
    pub source_address: SocketAddr,
    /// The joiner's name.
    pub name: String,
    /// The nonce that the joiner must echo.
    pub nonce: u64,
    /// The highest generation known for the claimed address. It supersedes any lower generation.
    pub highest_generation: u64,
}

/// Rejects a node that claims another node's address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRejection {
    /// The rejected boot.
    pub to: Actor,
    /// The name of the node that holds the claimed address.
    pub holder: String,
}

/// A node's metadata. Only that node writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The writer.
    pub actor: Actor,
    /// Incremented on every change.
    pub seq: u64,
    /// Node name.
    pub name: String,
    /// Digest of its configuration.
    pub digest: String,
    /// Version of the binary.
    pub version: String,
    /// IDs of the node's keys, primary key first. Empty if gossip is in plaintext.
    pub keys: Vec<u8>,
    /// Address of the node's TCP push/pull listener.
    pub sync: Option<SocketAddr>,
}

/// The availability zone of the node that the preceding [`Meta`] or [`Join`] record describes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zone {
    /// The node's `cluster.zone`.
    pub name: Option<String>,
}

/// Notice before a node drains and leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leaving {
    /// The node that leaves.
    pub actor: Actor,
}

/// Digest of a membership view. Equal views have equal digests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewDigest {
    /// Active members, the sender included.
    pub count: u32,
    /// Order-independent hash of the members' actors and generations.
    pub hash: u64,
    /// Whether this is a reply to a digest. If so, a recipient with a different view sends that
    /// view but no further digest.
    pub is_reply: bool,
}

/// The digests of the sender's services. It accompanies a periodic [`ViewDigest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceDigestRows {
    /// Each topic number with its digest.
    pub rows: Vec<(u8, u64)>,
    /// Whether this is a reply to differing digests, which needs no further reply.
    pub is_reply: bool,
}

/// Active members, as many as fit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewPart {
    /// The members in foca's representation.
    pub members: Vec<foca::Member<Identity>>,
}

/// Digest of a node's state. It starts a push/pull exchange, so that equal state is not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// Active members.
    pub view: ViewDigest,
    /// Order-independent hash of the members' metadata.
    pub meta_hash: u64,
    /// Overrides.
    pub overrides: OverridesDigest,
}

/// Digest of the inactive members that a node knows. They are not sent if the digests match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InactiveDigest {
    /// Order-independent hash of the members that failed or left.
    pub sum: u64,
    /// The same sum over the forgotten members; `None` from a version that keeps none.
    /// Only the last field may be omitted, because fields are identified by position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forgotten: Option<u64>,
}

/// A member that failed or left, as its peers remember it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InactiveMember {
    /// The member's last known identity.
    pub identity: Identity,
    /// Whether the member announced that it was leaving.
    pub left: bool,
    /// Milliseconds since the member left or failed.
    pub ago_ms: u64,
    /// The member's metadata.
    pub meta: Meta,
    /// Whether this is the tombstone of a member that an operator forgot.
    /// Only the last field may be omitted, because fields are identified by position.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forgotten: bool,
}

impl Join {
    /// Rejects a decoded join request whose metadata is invalid or describes another process.
    pub(super) fn checked(self) -> Result<Join, Undecodable> {
        let meta = self.meta.checked()?;
        let same_actor = self.identity.actor == meta.actor;
        if same_actor { Ok(Join { meta, ..self }) } else { Err(Undecodable) }
    }
}

impl Meta {
    /// Rejects decoded metadata that has too many keys, or text that is unsafe to log.
    pub(super) fn checked(self) -> Result<Meta, Undecodable> {
        let valid = [&self.name, &self.digest, &self.version]
            .into_iter()
            .all(|text| is_safe_to_display(text))
            && self.keys.len() <= MAX_KEYS;
        if valid { Ok(self) } else { Err(Undecodable) }
    }
}

impl Zone {
    /// Rejects a decoded zone whose name is unsafe to log.
    pub(super) fn checked(self) -> Result<Zone, Undecodable> {
        if self.name.as_deref().is_none_or(is_safe_to_display) {
            Ok(self)
        } else {
            Err(Undecodable)
        }
    }
}

impl InactiveMember {
    /// Rejects a decoded record whose identity or metadata is invalid, or whose metadata describes
    /// another process.
    pub(super) fn checked(self) -> Result<InactiveMember, Undecodable> {
        let meta = self.meta.checked()?;
        let valid = self.identity.actor == meta.actor && self.identity.is_valid();
        if valid { Ok(InactiveMember { meta, ..self }) } else { Err(Undecodable) }
    }
}

impl Challenge {
    /// Rejects a decoded challenge whose node name is unsafe to log.
    pub(super) fn checked(self) -> Result<Challenge, Undecodable> {
        if is_safe_to_display(&self.name) { Ok(self) } else { Err(Undecodable) }
    }
}

impl JoinRejection {
    /// Rejects a decoded record if the name of the node that holds the address is unsafe to log.
    pub(super) fn checked(self) -> Result<JoinRejection, Undecodable> {
        if is_safe_to_display(&self.holder) { Ok(self) } else { Err(Undecodable) }
    }
}
