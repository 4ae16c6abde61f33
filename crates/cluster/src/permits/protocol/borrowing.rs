//! The holder's side: reports local usage to a key's owners and applies their grants.

use tidegate_base::common::Actor;
use tidegate_limits::{CapKey, OwnerReply, PermitUsage};

use super::{LoopbackMessage, PermitProtocol};
use crate::limits::requests::RequestId;
use crate::permits::{Grant, HolderReport};
use crate::protocol::Context;

impl PermitProtocol {
    /// Queues a worker's request for a permit. It fails immediately if no owner is responsive.
    pub(crate) fn request_permit(
        &mut self,
        cx: &mut Context<'_>,
        id: RequestId,
        key: CapKey,
        cap: u32,
    ) {
        if all_unresponsive(cx, owners_of(cx, key))
            || !self.borrower.enqueue_request(cx.now, key, cap, id)
        {
            cx.reply(id, OwnerReply::Nobody);
        }
    }

    /// Schedules an update of `key`, if it has a claim or needs one.
    pub(super) fn mark_changed(&mut self, key: CapKey) {
        let has_queue = self.store.long_lived(key).is_some_and(|cap| cap.waiters().is_some());
        self.borrower.mark_changed(key, self.store.usage(key), has_queue);
    }

    /// Gives up this node's idle permits for `key`, and reports any change to the key's owners.
    /// Waiting requests fail if no owner is responsive.
    pub(super) fn update_claim(&mut self, cx: &mut Context<'_>, key: CapKey) {
        let Some(cap) = self.borrower.cap(key) else { return };
        let empty_usage = PermitUsage { cap, ..PermitUsage::default() };
        let mut usage = self.read_store(key).unwrap_or(empty_usage);
        let is_pending = |id| cx.requests.is_open(id);
        if let Some(keep) = self.borrower.permits_to_keep(cx.now, key, &usage, is_pending) {
            self.store.keep(key, keep);
            // Read the usage again, because a connection may have arrived in the meantime.
            usage = self.store.usage(key).unwrap_or(empty_usage);
        }
        self.publish_contention(cx, key);
        let owners = owners_of(cx, key);
        if all_unresponsive(cx, owners) {
            for id in self.borrower.take_waiters(key) {
                cx.reply(id, OwnerReply::Nobody);
            }
        }
        let round_trip = cx.requests.round_trip();
        let is_unresponsive = |owner| cx.ownership.unresponsive.is_presumed_dead(cx.now, owner);
        let reports =
            self.borrower.build_reports(cx.now, key, &usage, owners, round_trip, is_unresponsive);
        for (to, report) in reports.into_iter().flatten() {
            if to != cx.local.actor {
                cx.ownership.record_request(cx.now, to);
            }
            self.send_report(cx, to, key, report);
        }
    }

    /// Adds the permits that an owner granted to the local store, and replies to the waiting
    /// requests that the grant admits or rejects.
    pub(super) fn receive_grant(
        &mut self,
        cx: &mut Context<'_>,
        from: Actor,
        key: CapKey,
        grant: &Grant,
    ) {
        let is_remote = from != cx.local.actor;
        self.mark_changed(key);
        if !self.borrower.has_claim(key) {
            // This node no longer uses the key, and the owner missed its final report.
            let is_unused = self.store.usage(key).is_none_or(|usage| usage.held == 0);
            if is_unused && (grant.granted > 0 || grant.recall.is_some()) {
                let report = self.borrower.empty_report();
                self.send_report(cx, from, key, report);
            }
            return;
        }
        let usage = self.read_store(key).unwrap_or_default();
        let Some(result) = self.borrower.receive(cx.now, key, from, grant, &usage) else { return };
        if is_remote && let Some(round_trip) = result.round_trip {
            cx.requests.record_round_trip(round_trip);
        }
        if result.permits > 0 {
            self.store.add(key, result.cap, result.permits);
            if !is_remote {
                // Report to the backup immediately. If this node stalls, the backup lends all
                // permits that it believes to be free.
                self.update_claim(cx, key);
            }
        }
        self.publish_contention(cx, key);
        // `level` applies only to rate limit tokens, so it is 0 for permits.
        for id in result.granted {
            cx.reply(id, OwnerReply::Granted { level: 0.0 });
        }
        for id in result.rejected {
            cx.reply(id, OwnerReply::Refused { level: 0.0 });
        }
    }

    /// Passes the key's queue to the borrower, and returns its usage with the arrivals since the
    /// last call.
    fn read_store(&mut self, key: CapKey) -> Option<PermitUsage> {
        // A waiter takes its permit before it leaves the queue, so this order cannot miss it.
        let long_lived = self.store.long_lived(key);
        let queue = long_lived.as_ref().and_then(|shared_cap| shared_cap.waiters());
        self.borrower.set_queue(key, long_lived.is_some(), queue);
        let usage = self.store.usage(key)?;
        if usage.arrived {
            self.store.clear_arrived(key);
        }
        Some(usage)
    }

    /// Informs the workers whether other nodes wait for the permits that they release.
    fn publish_contention(&mut self, cx: &Context<'_>, key: CapKey) {
        if let Some(contended) = self.borrower.take_eager_change(key) {
            self.store.set_contended(key, contended);
        }
        if let Some(shared_cap) = self.store.long_lived(key) {
            shared_cap.set_rival(cx.now, self.borrower.rival(cx.now, key));
        }
    }

    fn send_report(&mut self, cx: &mut Context<'_>, to: Actor, key: CapKey, report: HolderReport) {
        if to == cx.local.actor {
            self.loopback.push_back(LoopbackMessage::Report(key, report));
        } else {
            cx.ownership.batch(to).push_report(key, &report);
        }
    }
}

/// Returns the key's primary and backup.
fn owners_of(cx: &Context<'_>, key: CapKey) -> [Option<Actor>; 2] {
    cx.ownership.owners_of(key).map_or([None; 2], |owners| [Some(owners.primary), owners.backup])
}

fn all_unresponsive(cx: &Context<'_>, owners: [Option<Actor>; 2]) -> bool {
    owners
        .into_iter()
        .flatten()
        .all(|owner| cx.ownership.unresponsive.is_presumed_dead(cx.now, owner))
}
