//! A request that waits for the owners of its keys.

use std::time::Instant;

use super::{Replies, RequestDecision, RequestKeys, RequestLimits, ShadowRefusals};
use crate::traffic::{OwnerReply, OwnerRequest};

/// A request that waits for the owners of its keys. Each owner is queried at most once.
/// Reserved tokens are released if the request is rejected or dropped.
#[derive(Debug)]
pub struct AwaitedRequest<'a> {
    limits: &'a RequestLimits,
    keys: RequestKeys,
    replies: Replies,
    /// The time of the last reply.
    now: Instant,
    shadowed: ShadowRefusals,
}

impl<'a> AwaitedRequest<'a> {
    pub(super) fn new(limits: &'a RequestLimits, keys: RequestKeys, now: Instant) -> Self {
        let (replies, shadowed) = (Replies::default(), ShadowRefusals::default());
        AwaitedRequest { limits, keys, replies, now, shadowed }
    }

    /// Applies the reply to a [`RequestDecision::Ask`]. The result may be a query for another
    /// limit.
    pub fn answered(
        &mut self,
        limit: usize,
        request: OwnerRequest,
        reply: OwnerReply,
        now: Instant,
    ) -> RequestDecision {
        self.now = now;
        let mut decision = RequestDecision::Admit;
        if let (OwnerRequest::Token(_), Some(key)) = (request, self.keys.0[limit]) {
            let key = self.limits.get(limit).limiter().lock(key, now);
            match reply {
                OwnerReply::Granted { level } => {
                    self.replies.granted[limit] = Some(key.grant(level));
                }
                OwnerReply::Refused { level } => {
                    decision = decision.and(limit, key.denied(level));
                }
                OwnerReply::Nobody => {
                    self.replies.alone[limit] = true;
                }
            }
        }
        let so_far = (decision, &mut self.shadowed);
        let decision = self.limits.decide(0, &self.keys, Some(&self.replies), so_far, now);
        match decision {
            RequestDecision::Admit => self.replies = Replies::default(),
            RequestDecision::Refuse(_) => self.release(),
            RequestDecision::Ask { .. } => {}
        }
        self.limits.finish(decision, &self.keys, now)
    }

    /// The shadow limits that would have rejected the admitted request.
    pub fn shadowed(&self) -> ShadowRefusals {
        self.shadowed
    }

    fn release(&mut self) {
        for (limit, granted) in self.replies.granted.iter_mut().enumerate() {
            if let (Some(_), Some(key)) = (granted.take(), self.keys.0[limit]) {
                self.limits.get(limit).limiter().lock(key, self.now).release();
            }
        }
    }
}

impl Drop for AwaitedRequest<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
