//! Exact limits and handover with nodes that predate the usage protocol.
//!
//! Such a node counts a token as soon as it grants it, and does not recognize a repeated request. A
//! request is therefore sent only once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::{LevelSink, OwnerReply, UsageReport};

use super::LimitSync;
use crate::crdt::CounterReport;
use crate::limits::links::ProtocolSupport;
use crate::limits::owner_table::KeyCopy;
use crate::limits::requests::RequestId;
use crate::wire::key_records::{KeyRecordRow, KeyRecords, MAX_ACTORS, MAX_ROWS_BYTES};
use crate::wire::limits::{TokenReply, TokenRequest, WireAlgorithm};
use crate::wire::records::Record;

/// Minimum wait for a legacy owner. After that, the worker decides from its local table.
const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// A token request that was sent to a legacy owner.
#[derive(Clone, Copy, Debug)]
pub(super) struct LegacyRequest {
    owner: Actor,
    report: UsageReport,
    /// The owner grants one token, and debits the rest when the admission is reported.
    cost: u32,
    pub(super) deadline: Instant,
}

impl LimitSync {
    /// Grants or denies a token request from a node that runs an older version. There is no reply
    /// if the table has no room for the key.
    pub fn receive_token_request(
        &mut self,
        now: Instant,
        from: Actor,
        request: TokenRequest,
        levels: &dyn LevelSink,
    ) {
        let TokenRequest { request_id, limit, algorithm, row } = request;
        let (limit, key) = (self.resolve_limit_id(limit), KeyHash::from_be_bytes(row.key));
        let Some(meter) = self.ensure_table(now, limit, Some(algorithm), levels) else { return };
        let (table_time, reserved) =
            (self.table_time(now), self.reservations.reserved((limit, key), None));
        let Some((table, reporter)) =
            self.tables.get_mut(&limit).zip(self.reporters.get_or_assign(now, from))
        else {
            return;
        };
        let counter = CounterReport { total: row.total, tenure: row.tenure, recent: row.recent };
        if let Some((granted, level)) =
            table.keys.grant(table_time, &meter, (key, reporter), counter, row.level, reserved)
        {
            self.change_count += 1;
            self.enqueue(now, from, Record::TokenReply(TokenReply { request_id, granted, level }));
        }
    }

    /// Passes a token reply from an owner that runs an older version to the waiting worker.
    pub fn receive_token_reply(&mut self, now: Instant, from: Actor, reply: TokenReply) {
        let (id, level) = (RequestId(reply.request_id), reply.level);
        let Some(request) = self.legacy_requests.get(&id).filter(|request| request.owner == from)
        else {
            return;
        };
        let reply = if reply.granted {
            self.claims.get_or_create(now, request.report).hold_tokens(now, request.cost);
            // The owner debited only one token, so its level still includes the rest of the cost.
            OwnerReply::Granted { level: level - f64::from(request.cost - 1) }
        } else {
            OwnerReply::Refused { level }
        };
        self.legacy_requests.remove(&id);
        self.claims.replies.push((id, reply));
    }

    /// Merges the usage that a node running an older version hands over to this node.
    pub fn receive_key_records(
        &mut self,
        now: Instant,
        records: &KeyRecords,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve_limit_id(records.limit);
        let Some(meter) = self.ensure_table(now, limit, Some(records.algorithm), levels) else {
            return;
        };
        // Levels are relative to the sender's quota, which may differ from the local quota. A
        // partition is assumed to reduce both quotas by the same factor.
        let local_burst = self.tables.get(&limit).and_then(|table| full_burst(table.algorithm));
        let Some((sender, local)) = full_burst(records.algorithm).zip(local_burst) else { return };
        let sender_burst = sender * (meter.burst() / local);
        let actors = records.actors.iter().take(MAX_ACTORS);
        let reporters: Vec<_> =
            actors.map(|actor| self.reporters.get_or_assign(now, *actor)).collect();
        for row in records.rows.iter().filter(|row| row.level.is_finite()) {
            // Legacy records have no per-node shares of the usage, so each share is 0.
            let totals = row.totals.iter().filter_map(|&(index, total)| {
                Some(((*reporters.get(usize::from(index))?)?, total, 0.0))
            });
            let (key, used) =
                (KeyHash::from_be_bytes(row.key), sender_burst - f64::from(row.level));
            // A starting node also sends these records, before it has read any reset log.
            if self.resets.log.has_reset_after(0, key) {
                continue;
            }
            self.merge_copy(
                now,
                (limit, &meter),
                &KeyCopy { key, used, totals: totals.collect() },
                levels,
            );
        }
    }

    /// Sends a worker's token request to an `owner` that runs an older version. If there is no
    /// owner, the worker decides from its local table.
    pub(super) fn request_legacy_token(
        &mut self,
        now: Instant,
        (id, owner): (RequestId, Option<Actor>),
        (report, cost): (UsageReport, u32),
        algorithm: WireAlgorithm,
    ) {
        let Some(owner) = owner else { return self.claims.replies.push((id, OwnerReply::Nobody)) };
        let deadline = now + MIN_TIMEOUT.max(2 * self.rtt());
        self.legacy_requests.insert(id, LegacyRequest { owner, report, cost, deadline });
        let limit = self.limit_id_for_peer(owner, report.limit).0;
        let request = TokenRequest { request_id: id.0, limit, algorithm, row: report.into() };
        self.enqueue(now, owner, Record::TokenRequest(request));
    }

    /// Fails the token requests to older-version owners that have timed out.
    pub(super) fn expire_legacy_requests(&mut self, now: Instant) {
        while let Some(oldest) =
            self.legacy_requests.first_entry().filter(|oldest| now >= oldest.get().deadline)
        {
            self.claims.replies.push((oldest.remove_entry().0, OwnerReply::Nobody));
        }
    }

    /// Reports an admission to the key's owners that run an older version. The node that grants the
    /// key's tokens (`grantor`) must reply, so that its silence causes a failover.
    pub(super) fn report_to_legacy_owners(
        &mut self,
        now: Instant,
        report: &UsageReport,
        grantor: Option<Actor>,
        levels: &dyn LevelSink,
    ) {
        for owner in self
            .owners
            .for_key(report.limit, report.key)
            .into_iter()
            .flat_map(|owners| owners.iter())
        {
            if self.peers.support(owner) == ProtocolSupport::Legacy {
                self.deliver_report(now, owner, report, Some(owner) == grantor, levels);
                self.poll_soon(now);
            }
        }
    }

    /// Packs key usage for a peer that runs an older version, into records that each fit a
    /// datagram. Each record lists its nodes once, and its rows refer to them by index.
    pub(super) fn pack_legacy_records(
        &self,
        to: Actor,
        limit: LimitId,
        copies: &[KeyCopy],
    ) -> Vec<Record> {
        let Some(table) = self.tables.get(&limit) else { return Vec::new() };
        let (limit, algorithm) = (self.limit_id_for_peer(to, limit).0, table.algorithm);
        let new_record = || KeyRecords { limit, algorithm, actors: Vec::new(), rows: Vec::new() };
        let (mut records, mut record, mut bytes) = (Vec::new(), new_record(), 0);
        let mut indexes: BTreeMap<Actor, u8> = BTreeMap::new();
        for copy in copies {
            let totals = self.totals_by_actor(copy);
            // A key without totals still needs one row for its level.
            let empty_chunk = totals.is_empty().then_some(&[][..]);
            for chunk in totals.chunks(MAX_ACTORS).chain(empty_chunk) {
                let new_actors = chunk.iter().filter(|(actor, ..)| !indexes.contains_key(actor));
                let size = KeyRecordRow::max_encoded_size(chunk.len());
                if indexes.len() + new_actors.count() > MAX_ACTORS || bytes + size > MAX_ROWS_BYTES
                {
                    records.push(Record::KeyRecords(std::mem::replace(&mut record, new_record())));
                    indexes.clear();
                    bytes = 0;
                }
                bytes += size;
                let totals = chunk.iter().map(|&(actor, total, _)| {
                    let index = indexes.entry(actor).or_insert_with(|| {
                        record.actors.push(actor);
                        record.actors.len() as u8 - 1
                    });
                    (*index, total)
                });
                let (totals, level) = (totals.collect(), (table.meter.burst() - copy.used) as f32);
                record.rows.push(KeyRecordRow { key: copy.key.0.to_be_bytes(), level, totals });
            }
        }
        if !record.rows.is_empty() {
            records.push(Record::KeyRecords(record));
        }
        records
    }
}

/// The configured size of a bucket or window, or `None` if `algorithm` is invalid.
fn full_burst(algorithm: WireAlgorithm) -> Option<f64> {
    Some(Meter::new(algorithm.to_algorithm()?, 0).burst())
}
