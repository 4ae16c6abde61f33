//! Decides when the permits of a node that is gone can be lent again.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;

use super::PermitProtocol;
use crate::membership::roster::{MemberRecord, MemberState};
use crate::permits::FAILED_HOLDER_TIMEOUT;
use crate::permits::lender::LendableFraction;
use crate::protocol::Context;

/// How long a holder that is not a member keeps its permits.
const UNKNOWN_HOLDER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a datagram after which a member is silent. Declaring a failure takes longer, so all
/// members beyond a partition are silent by the time that the first of them is declared failed.
const SILENT_AFTER: Duration = Duration::from_secs(1);

impl PermitProtocol {
    /// Reclaims the permits of holders that have left, exited or failed.
    pub(super) fn reclaim_lost_permits(&mut self, cx: &mut Context<'_>) {
        let mut has_majority = None;
        for holder in self.lender.holders() {
            let is_gone = match cx.members.row(holder) {
                _ if holder == cx.local.actor => false,
                // The holder may have just joined, or be an upgrade's old process whose successor
                // has yet to report its connections.
                None => {
                    let since = *self.unknown_holders.entry(holder).or_insert(cx.now);
                    if cx.now < since + UNKNOWN_HOLDER_TIMEOUT {
                        continue;
                    }
                    true
                }
                Some(_) if has_exited(cx, holder) => true,
                Some(row) => match row.state {
                    MemberState::Left => true,
                    MemberState::Failed if cx.now >= row.since + FAILED_HOLDER_TIMEOUT => true,
                    MemberState::Failed => {
                        is_silent(cx.now, row)
                            && *has_majority.get_or_insert_with(|| check_majority(cx))
                    }
                    MemberState::Alive | MemberState::Suspect => false,
                },
            };
            self.unknown_holders.remove(&holder);
            if is_gone {
                for key in self.lender.remove_holder(holder) {
                    self.lend(cx, key, LendableFraction::ALL, None);
                }
            }
        }
    }

    pub(super) fn count_recently_failed(&mut self, cx: &Context<'_>) {
        let may_be_serving = |row: &&MemberRecord| {
            row.state == MemberState::Failed
                && cx.now < row.since + FAILED_HOLDER_TIMEOUT
                && !has_exited(cx, row.identity.actor)
        };
        self.recently_failed = cx.members.rows().filter(may_be_serving).count();
    }
}

/// Returns whether this node is in contact with a majority of the cluster. If it is not, the silent
/// members are pinged, so that the next call can count them.
///
/// The members' states are not enough, because a minority declares the other nodes failed one by one.
fn check_majority(cx: &mut Context<'_>) -> bool {
    let (now, members) = (cx.now, cx.members);
    let peers = members.rows().filter(|row| row.state.is_active() || row.failed_recently(now));
    let alive = members.rows().filter(|row| row.state == MemberState::Alive);
    let (silent, in_contact): (Vec<_>, Vec<_>) = alive.partition(|row| is_silent(now, row));
    if 2 * (in_contact.len() + 1) > peers.count() + 1 {
        return true;
    }
    for row in silent {
        cx.ownership.ping(now, row.identity.actor);
    }
    false
}

fn is_silent(now: Instant, member: &MemberRecord) -> bool {
    member.last_contact.is_none_or(|at| now >= at + SILENT_AFTER)
}

fn has_exited(cx: &Context<'_>, member: Actor) -> bool {
    cx.ownership.unresponsive.has_exited(cx.now, member)
}
