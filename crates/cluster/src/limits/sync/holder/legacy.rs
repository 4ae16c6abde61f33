//! Exact limits and handover with nodes that predate the usage protocol.
//!
//! Such a node counts a token as soon as it grants it, and does not recognize a repeated request. A
//! request is therefore sent only once.

use std::time::{Duration, Instant};

use tidegate_base::common::Actor;
use tidegate_limits::{OwnerReply, UsageReport};

use super::Holder;
use crate::limits::links::ProtocolSupport;
use crate::limits::owners::KeyOwners;
use crate::limits::requests::RequestId;
use crate::limits::sync::context::Context;
use crate::limits::sync::owner::Owner;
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

impl Holder {
    /// Passes a token reply from an owner that runs an older version to the waiting worker.
    pub(in crate::limits::sync) fn receive_token_reply(
        &mut self,
        now: Instant,
        from: Actor,
        reply: TokenReply,
    ) {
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

    /// Sends a worker's token request to an `owner` that runs an older version. If there is no
    /// owner, the worker decides from its local table.
    pub(super) fn request_legacy_token(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        (id, owner): (RequestId, Option<Actor>),
        (report, cost): (UsageReport, u32),
        algorithm: WireAlgorithm,
    ) {
        let Some(owner) = owner else { return self.claims.replies.push((id, OwnerReply::Nobody)) };
        let deadline = now + MIN_TIMEOUT.max(2 * cx.transport.rtt());
        self.legacy_requests.insert(id, LegacyRequest { owner, report, cost, deadline });
        let limit = cx.transport.limit_id_for_peer(cx.tables, owner, report.limit).0;
        let request = TokenRequest { request_id: id.0, limit, algorithm, row: report.into() };
        cx.transport.enqueue(now, owner, Record::TokenRequest(request));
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
        cx: &mut Context<'_>,
        owner: &mut Owner,
        now: Instant,
        report: &UsageReport,
        grantor: Option<Actor>,
    ) {
        let owners = cx.tables.owners().for_key(report.limit, report.key);
        for node in owners.into_iter().flat_map(KeyOwners::iter) {
            if cx.transport.links.support(node) == ProtocolSupport::Legacy {
                self.deliver_report(cx, owner, now, node, report, Some(node) == grantor);
                cx.schedule.poll_soon(now);
            }
        }
    }
}
