//! Exact limits and handover with nodes that predate the usage protocol.
//!
//! Such a node counts a token as soon as it grants it, and does not recognize a repeated request. A
//! request is therefore sent only once.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::LimitSync;
use crate::base::{Actor, KeyHash, LimitId};
use crate::cluster::limits::links::Support;
use crate::cluster::limits::owner_table::KeyCopy;
use crate::cluster::limits::requests::RequestId;
use crate::cluster::wire::key_records::{KeyRecordRow, KeyRecords, MOST_ACTORS, MOST_ROWS};
use crate::cluster::wire::limits::{Counts, TokenReply, TokenRequest};
use crate::cluster::wire::records::Record;
use crate::crdt::CounterReport;
use crate::traffic::{LevelSink, OwnerReply, UsageReport};

/// Minimum wait for a legacy owner. After that, the worker decides from its local table.
const MIN_TIMEOUT: Duration = Duration::from_millis(50);

/// A token request that was sent to a legacy owner.
#[derive(Clone, Copy, Debug)]
pub(super) struct LegacyRequest {
    owner: Actor,
    report: UsageReport,
    pub(super) deadline: Instant,
}

impl LimitSync {
    /// Grants or denies a legacy node's request. There is no reply if the table has no room for the
    /// key.
    pub fn receive_token_request(
        &mut self,
        now: Instant,
        from: Actor,
        request: TokenRequest,
        levels: &dyn LevelSink,
    ) {
        let TokenRequest { ticket, limit, counts, row } = request;
        let (limit, key) = (self.resolve(limit), KeyHash(u64::from_be_bytes(row.key)));
        let Some(meter) = self.limit_table(now, limit, Some(counts), levels) else { return };
        let (table_time, reserved) =
            (self.table_time(now), self.reservations.reserved((limit, key), None));
        let Some((table, reporter)) =
            self.tables.get_mut(&limit).zip(self.reporters.number(now, from))
        else {
            return;
        };
        let counter = CounterReport { total: row.total, tenure: row.tenure, recent: row.recent };
        if let Some((granted, level)) =
            table.keys.grant(table_time, &meter, (key, reporter), counter, row.level, reserved)
        {
            self.changes += 1;
            self.enqueue(now, from, Record::TokenReply(TokenReply { ticket, granted, level }));
        }
    }

    /// Handles the reply of a legacy owner.
    pub fn receive_token_reply(&mut self, now: Instant, from: Actor, reply: TokenReply) {
        let (id, level) = (RequestId(reply.ticket), reply.level);
        let Some(request) = self.legacy_requests.get(&id).filter(|request| request.owner == from)
        else {
            return;
        };
        let reply = if reply.granted {
            self.claims.edit(now, request.report).hold(now);
            OwnerReply::Granted { level }
        } else {
            OwnerReply::Refused { level }
        };
        self.legacy_requests.remove(&id);
        self.claims.replies.push((id, reply));
    }

    /// Merges the keys that a legacy node hands over.
    pub fn receive_key_records(
        &mut self,
        now: Instant,
        records: &KeyRecords,
        levels: &dyn LevelSink,
    ) {
        let limit = self.resolve(records.limit);
        let Some(meter) = self.limit_table(now, limit, Some(records.counts), levels) else {
            return;
        };
        let actors = records.actors.iter().take(MOST_ACTORS);
        let reporters: Vec<_> = actors.map(|actor| self.reporters.number(now, *actor)).collect();
        for row in records.rows.iter().filter(|row| row.level.is_finite()) {
            let totals = row.totals.iter().filter_map(|&(index, total)| {
                Some(((*reporters.get(usize::from(index))?)?, total, 0.0))
            });
            let (key, used) =
                (KeyHash(u64::from_be_bytes(row.key)), meter.burst() as f32 - row.level);
            self.merge_copy(
                now,
                (limit, &meter),
                &KeyCopy { key, used, totals: totals.collect() },
                levels,
            );
        }
    }

    /// Sends a worker's request to `owner`, or lets the worker decide if there is none.
    pub(super) fn request_legacy_token(
        &mut self,
        now: Instant,
        (id, owner): (RequestId, Option<Actor>),
        report: UsageReport,
        counts: Counts,
    ) {
        let Some(owner) = owner else { return self.claims.replies.push((id, OwnerReply::Nobody)) };
        let deadline = now + MIN_TIMEOUT.max(2 * self.rtt());
        self.legacy_requests.insert(id, LegacyRequest { owner, report, deadline });
        let limit = self.id_for(owner, report.limit).0;
        let request = TokenRequest { ticket: id.0, limit, counts, row: report.into() };
        self.enqueue(now, owner, Record::TokenRequest(request));
    }

    pub(super) fn expire_legacy_requests(&mut self, now: Instant) {
        while let Some(oldest) =
            self.legacy_requests.first_entry().filter(|oldest| now >= oldest.get().deadline)
        {
            self.claims.replies.push((oldest.remove_entry().0, OwnerReply::Nobody));
        }
    }

    /// Reports an admission to the key's legacy owners. The authority must reply, so that its
    /// silence causes a failover.
    pub(super) fn report_to_legacy_owners(
        &mut self,
        now: Instant,
        report: &UsageReport,
        authority: Option<Actor>,
        levels: &dyn LevelSink,
    ) {
        for owner in
            self.owners.of(report.limit, report.key).into_iter().flat_map(|owners| owners.iter())
        {
            if self.peers.support(owner) == Support::Legacy {
                self.deliver(now, owner, report, Some(owner) == authority, levels);
                self.poll_soon(now);
            }
        }
    }

    /// Packs copies into records that each fit a datagram.
    pub(super) fn key_records(&self, to: Actor, limit: LimitId, copies: &[KeyCopy]) -> Vec<Record> {
        let Some(table) = self.tables.get(&limit) else { return Vec::new() };
        let (limit, counts) = (self.id_for(to, limit).0, table.counts);
        let empty = || KeyRecords { limit, counts, actors: Vec::new(), rows: Vec::new() };
        let (mut records, mut record, mut bytes) = (Vec::new(), empty(), 0);
        let mut indexes: BTreeMap<Actor, u8> = BTreeMap::new();
        for copy in copies {
            let totals = self.named_totals(copy);
            for part in totals.chunks(MOST_ACTORS).chain(totals.is_empty().then_some(&[][..])) {
                let new_actors = part.iter().filter(|(actor, ..)| !indexes.contains_key(actor));
                let size = KeyRecordRow::most_bytes(part.len());
                if indexes.len() + new_actors.count() > MOST_ACTORS || bytes + size > MOST_ROWS {
                    records.push(Record::KeyRecords(std::mem::replace(&mut record, empty())));
                    indexes.clear();
                    bytes = 0;
                }
                bytes += size;
                let totals = part.iter().map(|&(actor, total, _)| {
                    let index = indexes.entry(actor).or_insert_with(|| {
                        record.actors.push(actor);
                        record.actors.len() as u8 - 1
                    });
                    (*index, total)
                });
                let (totals, level) = (totals.collect(), table.meter.burst() as f32 - copy.used);
                record.rows.push(KeyRecordRow { key: copy.key.0.to_be_bytes(), level, totals });
            }
        }
        records.extend((!record.rows.is_empty()).then_some(Record::KeyRecords(record)));
        records
    }
}
