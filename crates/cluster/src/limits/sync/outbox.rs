//! Queues outgoing reports, levels, warnings, copies, requests and replies, and packs them into as
//! few datagrams per peer as possible.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};

use super::LimitSync;
use crate::limits::owner_link::OwnerLink;
use crate::limits::owner_table::KeyCopy;
use crate::wire::limits::{
    LevelRow, Levels, LowKeyRow, LowKeys, MAX_LEVEL_ROWS, MAX_LOW_KEY_ROWS, MAX_REPORT_ROWS,
    ReportRow, Reports, WireAlgorithm,
};
use crate::wire::pack;
use crate::wire::records::Record;

/// Minimum interval between datagrams of requests and replies to one peer.
const BATCH_INTERVAL: Duration = Duration::from_millis(2);

/// Records to send, by peer. The maps are ordered to keep seeded simulations deterministic.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) reports: BTreeMap<(Actor, LimitId, bool), Vec<ReportRow>>,
    pub(super) levels: BTreeMap<(Actor, LimitId, u32), Vec<LevelRow>>,
    pub(super) low_keys: BTreeMap<(Actor, LimitId), Vec<LowKeyRow>>,
    pub(super) copies: BTreeMap<(Actor, LimitId), Vec<KeyCopy>>,
    pub(super) algorithms: BTreeMap<LimitId, WireAlgorithm>,
    /// The withheld tokens that the queued levels of each limit exclude.
    withheld: BTreeMap<LimitId, u32>,
}

impl Outbox {
    /// Converts a `level` (tokens left) for a queued row of `limit`. `withheld` is the number of
    /// tokens by which a partition currently reduces the level. A record carries only one such
    /// number, so later rows are converted to the number of the first queued row.
    pub(super) fn row_level(&mut self, limit: LimitId, level: f32, withheld: u32) -> f32 {
        let queued = *self.withheld.entry(limit).or_insert(withheld);
        level + (withheld as f32 - queued as f32)
    }
}

/// Queued requests and replies for one peer.
#[derive(Debug)]
pub(super) struct PeerQueue {
    pub(super) records: Vec<Record>,
    pub(super) next_send: Instant,
}

impl LimitSync {
    /// Queues a request or reply for `to`. It is sent immediately, or batched under load.
    pub fn enqueue(&mut self, now: Instant, to: Actor, record: Record) {
        let new_queue = || PeerQueue { records: Vec::new(), next_send: now };
        self.queued.entry(to).or_insert_with(new_queue).records.push(record);
    }

    /// Packs the queued reports, levels, warnings, copies and due requests into datagram payloads,
    /// and returns each with its recipient.
    pub fn take_payloads(&mut self, now: Instant) -> Vec<(Actor, Vec<u8>)> {
        let outbox = std::mem::take(&mut self.outbox);
        let mut records: BTreeMap<Actor, Vec<Record>> = BTreeMap::new();
        for (to, queued) in &mut self.queued {
            if queued.next_send <= now && !queued.records.is_empty() {
                records.insert(*to, std::mem::take(&mut queued.records));
                queued.next_send = now + BATCH_INTERVAL;
            }
        }
        for ((to, limit, wants_response), rows) in outbox.reports {
            let Some(algorithm) = outbox.algorithms.get(&limit).copied() else { continue };
            for rows in rows.chunks(MAX_REPORT_ROWS) {
                let seq = if wants_response { self.record_sent(now, to, limit, rows) } else { 0 };
                self.totals.reported += rows.len() as u64;
                let reports = Reports {
                    seq,
                    limit: self.limit_id_for_peer(to, limit).0,
                    algorithm,
                    rows: rows.to_vec(),
                    // The field is sent even if no row has a level, so that others can follow it.
                    withheld: Some(outbox.withheld.get(&limit).copied().unwrap_or(0)),
                };
                records.entry(to).or_default().push(Record::Reports(reports));
            }
        }
        for ((to, limit, seq), rows) in outbox.levels {
            self.totals.levels += rows.len() as u64;
            for rows in rows.chunks(MAX_LEVEL_ROWS) {
                let message = Levels {
                    seq,
                    limit: self.limit_id_for_peer(to, limit).0,
                    rows: rows.to_vec(),
                    withheld: outbox.withheld.get(&limit).copied(),
                };
                records.entry(to).or_default().push(Record::Levels(message));
            }
        }
        for ((to, limit), rows) in outbox.low_keys {
            self.totals.low_keys += rows.len() as u64;
            for rows in rows.chunks(MAX_LOW_KEY_ROWS) {
                let low_keys = LowKeys {
                    limit: self.limit_id_for_peer(to, limit).0,
                    rows: rows.to_vec(),
                    withheld: outbox.withheld.get(&limit).copied(),
                };
                records.entry(to).or_default().push(Record::LowKeys(low_keys));
            }
        }
        for ((to, limit), copies) in outbox.copies {
            records.entry(to).or_default().extend(self.pack_legacy_records(to, limit, &copies));
        }
        let pack_for_peer = |(to, records): (Actor, Vec<Record>)| {
            pack(records.iter().map(Record::to_bytes)).into_iter().map(move |payload| (to, payload))
        };
        records.into_iter().flat_map(pack_for_peer).collect()
    }

    /// Records outgoing reports that require a response, and returns their sequence number.
    /// `.max(1)` skips 0 on wraparound, because 0 marks reports that need no response.
    fn record_sent(&mut self, now: Instant, to: Actor, limit: LimitId, rows: &[ReportRow]) -> u32 {
        self.seq = self.seq.wrapping_add(1).max(1);
        let keys = rows.iter().map(|row| KeyHash::from_be_bytes(row.key)).collect();
        let link = self.owner_links.entry(to).or_insert_with(|| OwnerLink::new(now));
        link.assume_rtt(self.peers.rtt(to));
        link.record_sent(now, self.seq, limit, keys);
        self.seq
    }
}
