//! Sends a copy of each heartbeat through a third node, so that a broken link moves no address.
//!
//! The copies are also sent while all links work. A holder gets no acknowledgements, so it could not
//! detect a broken link before the standby at the other end takes over.

use crate::membership::identity::Identity;
use crate::wire::records::{MAX_RELAYED_PAYLOAD, Record, Relayed};
use crate::wire::usage::Relay;

/// The indirect routes of this node's heartbeats.
#[derive(Default)]
pub(super) struct Detours {
    /// This node, paired with each peer that gets copies.
    pub(super) ends: Vec<Relay>,
    /// The members that may forward a copy.
    pub(super) relays: Vec<Identity>,
}

impl Detours {
    /// Returns the copies of heartbeat `seq`, each with its relay. The relays take turns, because
    /// some may be unreachable or run a version that does not forward heartbeats.
    pub(super) fn copies(&self, seq: u64, payloads: &[Vec<u8>]) -> Vec<(Identity, Vec<u8>)> {
        let mut copies = Vec::new();
        for &ends in &self.ends {
            let relays: Vec<_> = self.relays.iter().filter(|via| via.actor != ends.to).collect();
            if relays.is_empty() {
                continue;
            }
            let via = *relays[seq as usize % relays.len()];
            // Only a heartbeat with nearly every field at its maximum is too large to relay.
            for payload in payloads.iter().filter(|payload| payload.len() <= MAX_RELAYED_PAYLOAD) {
                let record = Record::Relayed(Relayed { ends, payload: payload.clone() });
                copies.push((via, record.to_bytes()));
            }
        }
        copies
    }
}
