//! The copies of a UDP flow's queued datagrams, which go to another backend if the first refuses them.

use std::time::{Duration, Instant};

use tidegate_base::common::BackendSocket;
use tidegate_netfilter::Packet;

/// How long the copies are kept.
pub(super) const RETRY_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of flows with copies. With `MAX_BYTES`, it bounds the copied data to 8 MiB.
pub(super) const MAX_RETRIES: usize = 4096;
/// Maximum total size of a flow's copies.
const MAX_BYTES: usize = 2048;
/// Maximum number of a flow's copies.
const MAX_DATAGRAMS: usize = 8;

/// The first datagrams of a flow, and the backends that have refused them.
pub(super) struct Retry {
    pub(super) packets: Vec<Packet>,
    pub(super) tried: Vec<BackendSocket>,
    pub(super) sent_at: Instant,
}

impl Retry {
    /// Copies `packets`. Returns `None` if they are too large.
    pub(super) fn new(packets: &[Packet], tried: Vec<BackendSocket>, now: Instant) -> Option<Self> {
        let mut retry = Retry { packets: Vec::with_capacity(packets.len()), tried, sent_at: now };
        packets.iter().all(|packet| retry.keep(packet)).then_some(retry)
    }

    /// Copies a further datagram if there is room, and returns whether there was.
    pub(super) fn keep(&mut self, packet: &Packet) -> bool {
        let bytes = self.packets.iter().map(Packet::size).sum::<usize>() + packet.size();
        let has_room = self.packets.len() < MAX_DATAGRAMS && bytes <= MAX_BYTES;
        if has_room {
            self.packets.push(packet.clone());
        }
        has_room
    }
}
