//! The owner's side: lends permits, and takes over a key's loans when its owner changes.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::CapKey;

use super::{LoopbackMessage, PermitProtocol};
use crate::limits::owners::Owners;
use crate::permits::lender::LendableFraction;
use crate::permits::lender::recall::RECALL_RETRY_INTERVAL;
use crate::permits::{Grant, HolderReport, OWNER_CHANGE_WINDOW};
use crate::protocol::Context;
use crate::wire::permits::{MAX_ROWS_PER_PART, PermitRecords, PullPermitRecords, cap_key};
use crate::wire::records::Record;

const PULL_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of keys whose loans are pulled concurrently.
const MAX_PULLS: usize = 4096;

/// A request for a key's loans, sent to the nodes that may have owned it before.
pub(super) struct LoanPull {
    pub(super) sent_at: Instant,
    /// Nodes whose reply is incomplete, each with the parts received so far.
    pending: Vec<(Actor, Vec<u16>)>,
    /// Whether at least one node has sent a complete reply.
    replied: bool,
}

/// Whether a key's primary knows the permits that are already on loan.
enum LoanKnowledge {
    /// The primary knows all loans.
    Known,
    /// The primary is waiting for the previous owner to send the loans.
    Pulling,
    /// The nodes that knew the loans do not respond.
    Lost,
}

impl PermitProtocol {
    /// Records a node's report of the permits that it holds and needs. This node lends permits if
    /// it is the key's primary, or the backup of an unresponsive primary. Otherwise it only
    /// acknowledges.
    pub(super) fn receive_report(
        &mut self,
        cx: &mut Context<'_>,
        from: Actor,
        key: CapKey,
        report: &HolderReport,
    ) {
        let accepted = self.lender.receive(cx.now, key, from, report).is_some();
        let local = cx.local.actor;
        let owners = if accepted { cx.ownership.owners_of(key) } else { None };
        let fraction = match owners {
            Some(owners) if owners.primary == local => self.lendable_fraction(cx, key),
            Some(owners) if owners.backup == Some(local) && report.failover => cx
                .ownership
                .should_take_over(cx.now, owners.primary)
                .then_some(LendableFraction::ALL),
            _ => None,
        };
        // A rejected report is acknowledged too. The holder can then tell whether its report was
        // outdated or this node's record is wrong.
        if let Some(fraction) = fraction {
            self.lend(cx, key, fraction, Some(from));
        } else if let Some(grant) = self.lender.acknowledge(key, from) {
            self.send_grant(cx, from, key, grant);
        }
    }

    /// Sends a key's loans to its new owner.
    pub(super) fn reply_to_pull(&self, cx: &mut Context<'_>, to: Actor, pull: &PullPermitRecords) {
        let (key, local) = (cap_key(pull.limit, pull.key), cx.local.actor);
        // Reply only after this node has stopped lending the key. Until then the two membership
        // views differ, and the new owner retries.
        if cx.ownership.owners_of(key).is_none_or(|owners| owners.primary == local) {
            return;
        }
        let mut rows = self.lender.loans(key);
        // The new owner knows its own permits, and this node's are read from the local store.
        rows.retain(|(holder, _)| *holder != local && *holder != to);
        if let Some(usage) = self.store.usage(key) {
            rows.push((local, usage.held));
        }
        let parts = rows.len().div_ceil(MAX_ROWS_PER_PART).max(1) as u16;
        let mut chunks = rows.chunks(MAX_ROWS_PER_PART);
        for part in 0..parts {
            let rows = chunks.next().unwrap_or_default().to_vec();
            let records = PermitRecords { limit: pull.limit, key: pull.key, part, parts, rows };
            cx.ownership.batch(to).push(Record::PermitRecords(records));
        }
    }

    /// Merges one part of a previous owner's list of lent permits. Lending starts once all queried
    /// nodes have sent all parts.
    pub(super) fn receive_loans(
        &mut self,
        cx: &mut Context<'_>,
        from: Actor,
        records: &PermitRecords,
    ) {
        let key = cap_key(records.limit, records.key);
        let Some(pull) = self.pulls.get_mut(&key) else { return };
        let Some(index) = pull.pending.iter().position(|(node, _)| *node == from) else { return };
        let received = &mut pull.pending[index].1;
        if !received.contains(&records.part) {
            received.push(records.part);
        }
        if received.len() >= usize::from(records.parts) {
            pull.pending.swap_remove(index);
            pull.replied = true;
        }
        self.lender.merge_loans(cx.now, key, &records.rows);
        if pull.pending.is_empty() && cx.ownership.is_primary(cx.local.actor, key) {
            self.pulls.remove(&key);
            self.lender.set_complete(key);
            self.lend(cx, key, LendableFraction::ALL, None);
        }
    }

    /// Repeats the recalls that free permits wait for, or lends the permits to the next holder.
    pub(super) fn retry_offers(&mut self, cx: &mut Context<'_>) {
        if cx.now < self.next_offer_retry {
            return;
        }
        self.next_offer_retry = cx.now + RECALL_RETRY_INTERVAL;
        for key in std::mem::take(&mut self.open_offers) {
            self.lend(cx, key, LendableFraction::ALL, None);
        }
    }

    /// Lends up to `fraction` of the key's limit. `requester` always gets a reply.
    pub(super) fn lend(
        &mut self,
        cx: &mut Context<'_>,
        key: CapKey,
        fraction: LendableFraction,
        requester: Option<Actor>,
    ) {
        // Lend without a request only if this node is certain to own the key.
        if requester.is_none() && !self.lender.is_complete(key) {
            return;
        }
        let is_member = |holder| holder == cx.local.actor || cx.members.row(holder).is_some();
        self.lender.remove_replaced_boots(key, is_member);
        let nodes = cx.ownership.nodes().len();
        for (to, grant) in self.lender.lend(cx.now, key, nodes, fraction, requester) {
            self.send_grant(cx, to, key, grant);
        }
        if self.lender.has_open_offer(key) {
            self.open_offers.insert(key);
        }
    }

    fn send_grant(&mut self, cx: &mut Context<'_>, to: Actor, key: CapKey, grant: Grant) {
        if to == cx.local.actor {
            self.loopback.push_back(LoopbackMessage::Grant(key, grant));
        } else {
            if grant.recall.is_some() {
                cx.ownership.routes.expect_response(cx.now, to);
            }
            cx.ownership.batch(to).push_grant(key, &grant);
        }
    }

    /// Returns how much of the key's limit this node may lend as its primary. If another node may
    /// have owned the key recently, nothing is lent until its loans have been pulled.
    fn lendable_fraction(&mut self, cx: &mut Context<'_>, key: CapKey) -> Option<LendableFraction> {
        if self.lender.is_complete(key) {
            return Some(LendableFraction::ALL);
        }
        if self.is_rejoining(cx) {
            return None;
        }
        let (local, failed) = (cx.local.actor, self.recently_failed);
        let settled = cx.now >= self.owners_changed_at + OWNER_CHANGE_WINDOW;
        let is_present = |node: Actor| cx.ownership.nodes().contains(&node);
        let loans = match self.former_owners.for_key(key.limit, key.key) {
            // The holders have had time to report to this node since the owners last changed.
            _ if settled && failed == 0 => LoanKnowledge::Known,
            Some(former) if former.primary == local => LoanKnowledge::Known,
            // As the backup, this node has received the same reports as the former primary.
            Some(former) if !is_present(former.primary) && former.backup == Some(local) => {
                LoanKnowledge::Known
            }
            // Both nodes that knew the loans are gone.
            Some(former)
                if failed > 0
                    && !is_present(former.primary)
                    && !former.backup.is_some_and(is_present) =>
            {
                LoanKnowledge::Lost
            }
            _ => self.pull_loans(cx, key),
        };
        match loans {
            LoanKnowledge::Known => {
                self.lender.set_complete(key);
                Some(LendableFraction::ALL)
            }
            LoanKnowledge::Pulling => None,
            // Unreachable nodes may still be using their permits. Assume an equal share for each.
            LoanKnowledge::Lost => {
                let nodes = cx.ownership.nodes();
                let is_responsive =
                    |node: &&Actor| !cx.ownership.unresponsive.is_presumed_dead(cx.now, **node);
                let reachable = nodes.iter().filter(is_responsive).count();
                Some(LendableFraction { shares: reachable, total_shares: nodes.len() + failed })
            }
        }
    }

    /// Whether this node is still waiting for the peers that it had before it resumed.
    fn is_rejoining(&mut self, cx: &Context<'_>) -> bool {
        let is_known = |peer| cx.members.rows().any(|row| row.identity.address == peer);
        self.missing_peers.retain(|peer| cx.now < self.rejoin_deadline && !is_known(*peer));
        !self.missing_peers.is_empty()
    }

    /// Requests the key's lent permits from the two nodes that would own it without this node.
    /// Returns whether the loans are now known, still being pulled, or lost because no node
    /// responds.
    fn pull_loans(&mut self, cx: &mut Context<'_>, key: CapKey) -> LoanKnowledge {
        let now = cx.now;
        let others = cx.ownership.nodes().iter().copied().filter(|node| *node != cx.local.actor);
        let Some(fallback_owners) = Owners::new(others).for_key(key.limit, key.key) else {
            return if self.recently_failed > 0 {
                LoanKnowledge::Lost
            } else {
                LoanKnowledge::Known
            };
        };
        if self.pulls.len() >= MAX_PULLS && !self.pulls.contains_key(&key) {
            return LoanKnowledge::Pulling;
        }
        let pull = self.pulls.entry(key).or_insert_with(|| {
            let nodes = std::iter::once(fallback_owners.primary).chain(fallback_owners.backup);
            LoanPull {
                sent_at: now.checked_sub(PULL_RETRY_INTERVAL).unwrap_or(now),
                pending: nodes.map(|node| (node, Vec::new())).collect(),
                replied: false,
            }
        });
        pull.pending.retain(|(node, _)| !cx.ownership.unresponsive.is_presumed_dead(now, *node));
        if pull.pending.is_empty() {
            return if pull.replied { LoanKnowledge::Known } else { LoanKnowledge::Lost };
        }
        if now >= pull.sent_at + PULL_RETRY_INTERVAL {
            pull.sent_at = now;
            let request = PullPermitRecords { limit: key.limit.0, key: key.key.0 };
            for &(to, _) in &pull.pending {
                cx.ownership.batch(to).push(Record::PullPermitRecords(request));
                cx.ownership.record_request(now, to);
            }
        }
        LoanKnowledge::Pulling
    }
}
