//! The summary of a node's election that it broadcasts on the address's own link, where no IP
//! firewall can block it. `docs/internals/wire.md` describes the encoding.

use std::cmp::Reverse;

use tidegate_base::common::NodeId;

use crate::wire::records::{Attachment, Fitness, Reach};

/// The length of an encoded [`LinkReport`].
pub const LINK_REPORT_LENGTH: usize = 24;

// The position of a value in its list is its code.
const REACHES: [Reach; 5] =
    [Reach::Blocked, Reach::Isolated, Reach::Inbound, Reach::Recovering, Reach::Full];
const ATTACHMENTS: [Attachment; 3] =
    [Attachment::Detached, Attachment::LinkOnly, Attachment::Attached];
const FITNESSES: [Fitness; 5] =
    [Fitness::Ineligible, Fitness::Leaving, Fitness::Stalled, Fitness::Unready, Fitness::Ready];
const CONTACTS: [Contact; 4] =
    [Contact::Broken, Contact::Minority, Contact::MemberMajority, Contact::Majority];

/// A holder's claim to an address, or a standby's request for that claim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkReport {
    pub(super) node: NodeId,
    pub(super) term: u32,
    pub(super) priority: u32,
    pub(super) unreachable_pools: u16,
    pub(super) holds: bool,
    /// The sender is about to be silent for a binary upgrade.
    pub(super) is_upgrading: bool,
    pub(super) reach: Reach,
    pub(super) attachment: Attachment,
    pub(super) fitness: Fitness,
    pub(super) contact: Contact,
}

/// How much of the cluster a node's gossip reaches, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Contact {
    /// The node cannot send gossip, or has lost its gossip link.
    Broken,
    Minority,
    /// Most members are alive, although most candidates are silent. Members that have no floating IPs
    /// send no heartbeats, so this is known only after seconds.
    MemberMajority,
    /// The node and the peers whose heartbeats it receives are a majority.
    Majority,
}

/// How well a node would serve the address. The greater value is better, and fields are compared in
/// order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Standing {
    /// At most [`Reach::Inbound`], because a working network may filter ICMP.
    reach: Reach,
    attachment: Attachment,
    health: (Fitness, Reverse<u16>),
    contact: Contact,
}

impl LinkReport {
    /// Encodes the report.
    pub fn to_bytes(&self) -> [u8; LINK_REPORT_LENGTH] {
        let mut bytes = [0; LINK_REPORT_LENGTH];
        bytes[..8].copy_from_slice(&self.node.0.to_be_bytes());
        bytes[8..12].copy_from_slice(&self.term.to_be_bytes());
        bytes[12..16].copy_from_slice(&self.priority.to_be_bytes());
        bytes[16..18].copy_from_slice(&self.unreachable_pools.to_be_bytes());
        bytes[18..].copy_from_slice(&[
            u8::from(self.holds),
            u8::from(self.is_upgrading),
            self.reach as u8,
            self.attachment as u8,
            self.fitness as u8,
            self.contact as u8,
        ]);
        bytes
    }

    /// Decodes a report. Returns `None` if it has an unknown code.
    pub fn from_bytes(bytes: &[u8; LINK_REPORT_LENGTH]) -> Option<LinkReport> {
        let [.., holds, is_upgrading, reach, attachment, fitness, contact] = bytes.map(usize::from);
        Some(LinkReport {
            node: NodeId(u64::from_be_bytes(*bytes.first_chunk()?)),
            term: u32::from_be_bytes(*bytes[8..].first_chunk()?),
            priority: u32::from_be_bytes(*bytes[12..].first_chunk()?),
            unreachable_pools: u16::from_be_bytes(*bytes[16..].first_chunk()?),
            holds: *[false, true].get(holds)?,
            is_upgrading: *[false, true].get(is_upgrading)?,
            reach: *REACHES.get(reach)?,
            attachment: *ATTACHMENTS.get(attachment)?,
            fitness: *FITNESSES.get(fitness)?,
            contact: *CONTACTS.get(contact)?,
        })
    }

    pub(super) fn standing(&self) -> Standing {
        Standing {
            reach: self.reach.min(Reach::Inbound),
            attachment: self.attachment,
            health: (self.fitness, Reverse(self.unreachable_pools)),
            contact: self.contact,
        }
    }
}

impl Standing {
    /// The standing without the results of SWIM, which nodes learn at very different times.
    pub(super) fn without_membership(self) -> Standing {
        match self.contact {
            Contact::MemberMajority => Standing { contact: Contact::Minority, ..self },
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_is_stable_and_every_known_code_round_trips() {
        let report = LinkReport {
            node: NodeId(0x0102),
            term: 3,
            priority: 4,
            unreachable_pools: 5,
            holds: true,
            is_upgrading: false,
            reach: Reach::Full,
            attachment: Attachment::Attached,
            fitness: Fitness::Unready,
            contact: Contact::Minority,
        };
        let bytes = [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 5, 1, 0, 4, 2, 3, 1];
        assert_eq!((report.to_bytes(), LinkReport::from_bytes(&bytes)), (bytes, Some(report)));
        for (index, codes) in (18..).zip([2, 2, 5, 3, 5, 4]) {
            for code in 0..=u8::MAX {
                let mut bytes = bytes;
                bytes[index] = code;
                let decoded = LinkReport::from_bytes(&bytes).map(|report| report.to_bytes());
                assert_eq!(decoded, (code < codes).then_some(bytes));
            }
        }
    }
}
