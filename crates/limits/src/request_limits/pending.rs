//! A request that waits for the owners of its keys.

use std::time::Instant;

use super::{OwnerReplies, RequestDecision, RequestKeys, RequestLimits, ShadowRejections};
use crate::{OwnerReply, OwnerRequest};

/// A request that waits for the owners of its keys. Each owner is queried at most once.
/// Reserved tokens are released if the request is rejected or dropped.
#[derive(Debug)]
pub struct PendingAdmission<'a> {
    limits: &'a RequestLimits,
    keys: RequestKeys,
    replies: OwnerReplies,
    /// The time of the last reply.
    now: Instant,
    shadow_rejections: ShadowRejections,
}

impl<'a> PendingAdmission<'a> {
    pub(super) fn new(limits: &'a RequestLimits, keys: RequestKeys, now: Instant) -> Self {
        let (replies, shadow_rejections) = (OwnerReplies::default(), ShadowRejections::default());
        PendingAdmission { limits, keys, replies, now, shadow_rejections }
    }

    /// Applies the reply to a [`RequestDecision::QueryOwner`]. The result may be a query for another
    /// limit.
    pub fn apply_reply(
        &mut self,
        limit: usize,
        request: OwnerRequest,
        reply: OwnerReply,
        now: Instant,
    ) -> RequestDecision {
        self.now = now;
        let mut decision = RequestDecision::Admit;
        if let (OwnerRequest::Token(_), Some(key)) = (request, self.keys.0[limit]) {
            let key = self.limits.lock(&self.keys, limit, key, now);
            match reply {
                OwnerReply::Granted { level } => {
                    self.replies.granted[limit] = Some(key.grant(level));
                }
                OwnerReply::Refused { level } => {
                    decision = decision.combine(limit, key.apply_denial(level));
                }
                OwnerReply::Nobody => {
                    self.replies.no_reply[limit] = true;
                }
            }
        }
        let partial = (decision, &mut self.shadow_rejections);
        let decision = self.limits.decide(0, &self.keys, Some(&self.replies), partial, now);
        match decision {
            RequestDecision::Admit => self.replies = OwnerReplies::default(),
            RequestDecision::Reject(_) => self.release(),
            RequestDecision::QueryOwner { .. } => {}
        }
        self.limits.finish(decision, &self.keys, now)
    }

    /// The shadow limits that would have rejected the admitted request.
    pub fn shadow_rejections(&self) -> ShadowRejections {
        self.shadow_rejections
    }

    /// Returns all tokens that were reserved for this request to the nodes that granted them.
    fn release(&mut self) {
        for (limit, granted) in self.replies.granted.iter_mut().enumerate() {
            if let (Some(_), Some(key)) = (granted.take(), self.keys.0[limit]) {
                self.limits.lock(&self.keys, limit, key, self.now).release();
            }
        }
    }
}

impl Drop for PendingAdmission<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
