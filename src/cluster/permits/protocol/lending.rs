//! The owner's side: lends permits, and takes over a key's loans when its owner changes.

use std::time::{Duration, Instant};

use super::{LoopbackMessage, PermitProtocol};
use crate::base::Actor;
use crate::cluster::limits::owners::Owners;
use crate::cluster::membership::roster::MemberState;
use crate::cluster::permits::lender::Part;
use crate::cluster::permits::{Grant, HOLD, HolderReport, SETTLE};
use crate::cluster::protocol::Context;
use crate::cluster::wire::permits::{PermitRecords, PullPermitRecords, ROWS_IN_PART, cap_key};
use crate::cluster::wire::records::Record;
use crate::traffic::CapKey;

const PULL_RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum number of keys whose loans are pulled concurrently.
const MAX_PULLS: usize = 4096;
/// How long a holder that is not a member keeps its permits.
const UNKNOWN_HOLDER_TIMEOUT: Duration = Duration::from_secs(2);

/// A request for a key's loans, sent to the nodes that may have owned it before.
pub(super) struct Pull {
    pub(super) sent: Instant,
    /// Nodes whose reply is incomplete, each with the parts received so far.
    pending: Vec<(Actor, Vec<u16>)>,
    /// Whether at least one node has sent a complete reply.
    replied: bool,
}

/// What a key's primary knows about the permits that are already on loan.
enum Loans {
    /// It knows all of them.
    Known,
    /// It is waiting for the previous owner to send them.
    Pulling,
    /// The nodes that knew them do not respond.
    Lost,
}

impl PermitProtocol {
    pub(super) fn receive_report(
        &mut self,
        cx: &mut Context<'_>,
        from: Actor,
        key: CapKey,
        report: &HolderReport,
    ) {
        let accepted = self.lender.receive(cx.now, key, from, report).is_some();
        let local = cx.local.actor;
        let part = match cx.ownership.owners_of(key).filter(|_| accepted) {
            Some(owners) if owners.primary == local => self.lendable_part(cx, key),
            Some(owners) if owners.backup == Some(local) && report.instead => {
                cx.ownership.should_take_over(cx.now, owners.primary).then_some(Part::WHOLE)
            }
            _ => None,
        };
        // A rejected report is acknowledged too. The holder can then tell whether its report was
        // outdated or this node's record is wrong.
        if let Some(part) = part {
            self.lend(cx, key, part, Some(from));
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
        let mut rows = self.lender.lent(key);
        rows.retain(|(holder, _)| *holder != local && *holder != to);
        if let Some(usage) = self.store.usage(key) {
            rows.push((local, usage.held));
        }
        let parts = rows.len().div_ceil(ROWS_IN_PART).max(1) as u16;
        let mut chunks = rows.chunks(ROWS_IN_PART);
        for part in 0..parts {
            let rows = chunks.next().unwrap_or_default().to_vec();
            let records = PermitRecords { limit: pull.limit, key: pull.key, part, parts, rows };
            cx.ownership.batch(to).push(Record::PermitRecords(records));
        }
    }

    /// Merges one part of the reply to a pull, and starts lending once all replies are complete.
    pub(super) fn receive_loans(
        &mut self,
        cx: &mut Context<'_>,
        from: Actor,
        part: &PermitRecords,
    ) {
        let key = cap_key(part.limit, part.key);
        let Some(pull) = self.pulls.get_mut(&key) else { return };
        let Some(index) = pull.pending.iter().position(|(node, _)| *node == from) else { return };
        let received = &mut pull.pending[index].1;
        if !received.contains(&part.part) {
            received.push(part.part);
        }
        if received.len() >= usize::from(part.parts) {
            pull.pending.swap_remove(index);
            pull.replied = true;
        }
        self.lender.merge_records(cx.now, key, &part.rows);
        if pull.pending.is_empty() && cx.ownership.is_primary(cx.local.actor, key) {
            self.pulls.remove(&key);
            self.lender.set_complete(key);
            self.lend(cx, key, Part::WHOLE, None);
        }
    }

    /// Takes back the permits of holders that left, or that failed at least [`HOLD`] ago.
    pub(super) fn reclaim_lost_permits(&mut self, cx: &mut Context<'_>) {
        for holder in self.lender.holders() {
            let gone = match cx.members.row(holder) {
                _ if holder == cx.local.actor => false,
                None => {
                    let since = *self.unknown_holders.entry(holder).or_insert(cx.now);
                    if cx.now < since + UNKNOWN_HOLDER_TIMEOUT {
                        continue;
                    }
                    true
                }
                Some(row) => match row.state {
                    MemberState::Left => true,
                    MemberState::Failed => cx.now >= row.since + HOLD,
                    MemberState::Alive | MemberState::Suspect => false,
                },
            };
            self.unknown_holders.remove(&holder);
            if gone {
                for key in self.lender.forget(holder) {
                    self.lend(cx, key, Part::WHOLE, None);
                }
            }
        }
    }

    pub(super) fn count_recently_failed(&mut self, cx: &Context<'_>) {
        let failed = cx.members.rows().filter(|row| row.state == MemberState::Failed);
        self.recently_failed = failed.filter(|row| cx.now < row.since + HOLD).count();
    }

    /// Lends up to `part` of the key's limit. `requester` always gets a reply.
    fn lend(&mut self, cx: &mut Context<'_>, key: CapKey, part: Part, requester: Option<Actor>) {
        // Lend without a request only if this node is certain to own the key.
        if requester.is_none() && !self.lender.is_complete(key) {
            return;
        }
        let nodes = cx.ownership.nodes().len();
        for (to, grant) in self.lender.lend(cx.now, key, nodes, part, requester) {
            self.send_grant(cx, to, key, grant);
        }
    }

    fn send_grant(&mut self, cx: &mut Context<'_>, to: Actor, key: CapKey, grant: Grant) {
        if to == cx.local.actor {
            self.loopback.push_back(LoopbackMessage::Grant(key, grant));
        } else {
            cx.ownership.batch(to).push_grant(key, &grant);
        }
    }

    /// Returns how much of the key's limit this node may lend as its primary. If another node may
    /// have owned the key recently, nothing is lent until its loans have been pulled.
    fn lendable_part(&mut self, cx: &mut Context<'_>, key: CapKey) -> Option<Part> {
        if self.lender.is_complete(key) {
            return Some(Part::WHOLE);
        }
        let (local, failed) = (cx.local.actor, self.recently_failed);
        let settled = cx.now >= self.owners_changed_at + SETTLE;
        let present = |node: Actor| cx.ownership.nodes().contains(&node);
        let loans = match self.former_owners.of(key.limit, key.key) {
            _ if settled && failed == 0 => Loans::Known,
            Some(old) if old.primary == local => Loans::Known,
            Some(old) if !present(old.primary) && old.backup == Some(local) => Loans::Known,
            Some(old)
                if failed > 0 && !present(old.primary) && !old.backup.is_some_and(present) =>
            {
                Loans::Lost
            }
            _ => self.pull_loans(cx, key),
        };
        match loans {
            Loans::Known => {
                self.lender.set_complete(key);
                Some(Part::WHOLE)
            }
            Loans::Pulling => None,
            // Unreachable nodes may still be using their permits. Assume an equal share for each.
            Loans::Lost => {
                let nodes = cx.ownership.nodes();
                let responsive =
                    |node: &&Actor| !cx.ownership.unresponsive.contains(cx.now, **node);
                let reachable = nodes.iter().filter(responsive).count();
                Some(Part { nodes: reachable, of: nodes.len() + failed })
            }
        }
    }

    /// Pulls the key's loans from the two nodes that would own it without this node.
    fn pull_loans(&mut self, cx: &mut Context<'_>, key: CapKey) -> Loans {
        let now = cx.now;
        let others = cx.ownership.nodes().iter().copied().filter(|node| *node != cx.local.actor);
        let Some(next) = Owners::new(others).of(key.limit, key.key) else {
            return if self.recently_failed > 0 { Loans::Lost } else { Loans::Known };
        };
        if self.pulls.len() >= MAX_PULLS && !self.pulls.contains_key(&key) {
            return Loans::Pulling;
        }
        let pull = self.pulls.entry(key).or_insert_with(|| {
            let nodes = std::iter::once(next.primary).chain(next.backup);
            Pull {
                sent: now.checked_sub(PULL_RETRY_INTERVAL).unwrap_or(now),
                pending: nodes.map(|node| (node, Vec::new())).collect(),
                replied: false,
            }
        });
        pull.pending.retain(|(node, _)| !cx.ownership.unresponsive.contains(now, *node));
        if pull.pending.is_empty() {
            return if pull.replied { Loans::Known } else { Loans::Lost };
        }
        if now >= pull.sent + PULL_RETRY_INTERVAL {
            pull.sent = now;
            let request = PullPermitRecords { limit: key.limit.0, key: key.key.0 };
            for &(to, _) in &pull.pending {
                cx.ownership.batch(to).push(Record::PullPermitRecords(request));
                cx.ownership.unresponsive.record_request(now, to);
            }
        }
        Loans::Pulling
    }
}
