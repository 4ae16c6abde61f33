//! Handles requests from this node's workers to key owners.

use std::time::Instant;

use tidegate_base::common::{KeyHash, LimitId};
use tidegate_limits::{CapKey, OwnerReply, OwnerRequest, TokenTerms, UsageReport};

use super::{GossipMachine, Output};
use crate::limits::requests::RequestId;
use crate::limits::sync::Snapshot;
use crate::limits::usage_file::UsageFileError;

impl GossipMachine {
    /// Returns the tokens used by each of `keys` according to this node's owner tables. With
    /// `reset`, their buckets are refilled afterward. This node also reports its leases of the keys,
    /// so that the owners soon have all of its usage.
    pub fn key_usage(
        &mut self,
        now: Instant,
        keys: &[(LimitId, KeyHash)],
        reset: bool,
    ) -> Vec<f64> {
        let (usage, levels) = (&*self.deps.usage, &*self.deps.levels);
        keys.iter().for_each(|key| self.limit_sync.report_leases(now, *key, usage, levels));
        keys.iter().for_each(|key| self.limit_sync.tables_mut().merge_siblings(now, *key, levels));
        let used = keys
            .iter()
            .map(|key| self.limit_sync.tables().tokens_used(now, *key, levels))
            .collect();
        if reset {
            keys.iter().for_each(|key| self.limit_sync.tables_mut().reset_key(now, *key, levels));
        }
        used
    }

    /// Resets `keys` in their limits and tiers, also on the nodes that miss the command `id`.
    pub fn reset_keys(&mut self, now: Instant, id: u64, keys: &[(LimitId, KeyHash)]) {
        keys.iter().for_each(|key| self.limit_sync.reset(now, id, *key, &*self.deps.levels));
    }

    /// Stops using the leases of slow limits, and starts to report their tokens.
    /// [`GossipMachine::limits_synced`] waits for those reports.
    pub fn suspend_leases(&mut self, now: Instant) {
        self.limit_sync.suspend_leases(now, &*self.deps.usage, &*self.deps.levels);
    }

    /// Prepares the owner tables for a snapshot from which another process continues.
    pub fn keep_unreported_usage(&mut self, now: Instant) {
        self.limit_sync.keep_unreported_usage(now, &*self.deps.usage, &*self.deps.levels);
    }

    /// Releases tokens whose grant could not be delivered, because the client has disconnected.
    pub fn release_token(&mut self, now: Instant, report: UsageReport, cost: u32) {
        self.limit_sync.release_token(now, report, cost);
    }

    /// Adds the next batch of this node's rate limit counters to `snapshot`, which is saved to
    /// disk. Returns `true` when the snapshot is complete.
    pub fn extend_snapshot(&self, now: Instant, snapshot: &mut Snapshot) -> bool {
        self.limit_sync.tables().extend_snapshot(
            (now, self.unix_ms(now)),
            snapshot,
            &*self.deps.levels,
        )
    }

    /// Restores rate limit usage from a usage file.
    ///
    /// # Errors
    /// The file is damaged or has another format.
    pub fn restore_usage(&mut self, now: Instant, bytes: &[u8]) -> Result<(), UsageFileError> {
        let unix_ms = self.unix_ms(now);
        self.limit_sync.tables_mut().restore((now, unix_ms), bytes, &*self.deps.levels)
    }

    /// Starts a worker's request for a rate limit token or for concurrency permits from the node
    /// that owns the key. Replies `Nobody` immediately if the request cannot be tracked or sent.
    pub(super) fn start_request(
        &mut self,
        now: Instant,
        id: RequestId,
        request: OwnerRequest,
        terms: TokenTerms,
    ) {
        if !self.requests.open(now, id, &request) {
            self.outputs.push_back(Output::Reply { id, reply: OwnerReply::Nobody });
            return;
        }
        match request {
            // A flood of new clients must not crowd out gossip, so beyond the cap the worker decides.
            OwnerRequest::Token(_) if self.datagrams.send_budget.bytes_for_counters(now) == 0 => {
                self.reply(id, OwnerReply::Nobody);
            }
            OwnerRequest::Token(report) => {
                let (usage, levels) = (&*self.deps.usage, &*self.deps.levels);
                self.limit_sync.request_token(now, (id, terms), report, usage, levels);
            }
            OwnerRequest::Permits { limit, key, cap } => {
                self.request_permits(now, id, CapKey { limit, key }, cap);
            }
        }
    }

    /// Replies to a worker's request, unless it already has a reply or has timed out.
    pub(super) fn reply(&mut self, id: RequestId, reply: OwnerReply) {
        if self.requests.close(id, &reply) {
            self.outputs.push_back(Output::Reply { id, reply });
        }
    }

    /// Fails the requests that have timed out.
    pub(super) fn expire_requests(&mut self, now: Instant) {
        for id in self.requests.expire(now) {
            self.outputs.push_back(Output::Reply { id, reply: OwnerReply::Nobody });
        }
    }
}
