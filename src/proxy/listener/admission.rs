//! Admission under a rule's rate and connection limits, including waits for a token or for another
//! node's reply. Callers box these waits, which are rare and would enlarge every connection's
//! future.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use crate::base::time;
use crate::net::ClientWatch;
use crate::traffic::request_limits::{
    LimitExceeded, RequestDecision, RequestKeys, RequestLimits, ShadowRefusals,
};
use crate::traffic::{
    Action, CapDenial, CapReached, ConnectionCaps, Decision, LimitSubject, Limiter, OwnerReply,
    Permit, QueuePlace,
};

use super::context::HandshakeSlot;
use crate::proxy::outcome::{Outcome, Reason, Side};
use crate::proxy::refusal::CloseMode;
use crate::proxy::session_record::SessionRecord;

/// The outcome for a client that disconnected while waiting.
pub(in crate::proxy) const ABORTED: Outcome =
    Outcome { reason: Reason::ClientGone, side: Side::Client };

/// The limiter's decision. A strict limiter may first query another node, which takes milliseconds.
pub(in crate::proxy) async fn decide(limiter: &Limiter, client: LimitSubject<'_>) -> Decision {
    match limiter.admit(client, time::now()) {
        Decision::Ask(ask) => {
            let answer = limiter.asker().ask(ask).await;
            limiter.answered(ask, answer, time::now())
        }
        decision => decision,
    }
}

/// Admits a request under all of its limits or under none, and takes no token if cancelled. It may
/// wait for key owners, and for tokens if the exceeded limit has [`Action::Delay`].
///
/// `Ok` lists the shadow limits that would have rejected the request. `Err(None)` means that
/// `client` disconnected while waiting.
pub(in crate::proxy) async fn admit_request(
    limits: &RequestLimits,
    keys: &RequestKeys,
    client: Option<ClientWatch<'_>>,
) -> Result<ShadowRefusals, Option<LimitExceeded>> {
    let mut shadowed = ShadowRefusals::default();
    match limits.admit_noting(keys, time::now(), &mut shadowed) {
        RequestDecision::Admit => Ok(shadowed),
        RequestDecision::Refuse(exceeded) if max_delay(limits, exceeded).is_none() => {
            Err(Some(exceeded))
        }
        decision => {
            let waiting = wait_for_admission(limits, keys, (decision, shadowed));
            let admitted = Box::pin(async {
                match client {
                    None => Some(waiting.await),
                    Some(client) => client.unless_gone(waiting).await,
                }
            });
            admitted.await.ok_or(None)?.map_err(Some)
        }
    }
}

/// Waits in the queue of the exceeded limit until all limits admit the request. The first exceeded
/// limit determines the maximum delay.
async fn wait_for_admission(
    limits: &RequestLimits,
    keys: &RequestKeys,
    (mut decision, mut shadowed): (RequestDecision, ShadowRefusals),
) -> Result<ShadowRefusals, LimitExceeded> {
    let mut place: Option<(usize, QueuePlace)> = None;
    let mut until = None;
    loop {
        let exceeded = match ask_owners(limits, keys, (decision, shadowed)).await {
            Err(exceeded) => exceeded,
            Ok(shadowed) => {
                if let Some((_, place)) = place {
                    place.leave();
                }
                return Ok(shadowed);
            }
        };
        let max = max_delay(limits, exceeded).ok_or(exceeded)?;
        let now = time::now();
        let left = until.get_or_insert(now + max).saturating_duration_since(now);
        let waits_here = |(limit, _): &(usize, QueuePlace)| *limit == exceeded.limit;
        if !place.as_ref().is_some_and(waits_here) {
            let limiter = limits.get(exceeded.limit).limiter();
            let next = limiter.enter_queue().ok_or(exceeded)?;
            if let Some((_, before)) = place.replace((exceeded.limit, next)) {
                before.leave();
            }
        }
        if exceeded.retry_after > left {
            return Err(exceeded);
        }
        // Sleep at least one timer tick, because another request may have taken the expected token.
        sleep(exceeded.retry_after.max(Duration::from_millis(1))).await;
        decision = limits.admit_noting(keys, time::now(), &mut shadowed);
    }
}

/// Queries the owners of the request's keys one by one until there is a decision.
async fn ask_owners(
    limits: &RequestLimits,
    keys: &RequestKeys,
    (mut decision, mut shadowed): (RequestDecision, ShadowRefusals),
) -> Result<ShadowRefusals, LimitExceeded> {
    let mut waiting = limits.wait(keys, time::now());
    loop {
        match decision {
            RequestDecision::Admit => return Ok(shadowed),
            RequestDecision::Refuse(exceeded) => return Err(exceeded),
            RequestDecision::Ask { limit, request } => {
                let reply = limits.get(limit).limiter().asker().ask(request).await;
                decision = waiting.answered(limit, request, reply, time::now());
                shadowed = waiting.shadowed();
            }
        }
    }
}

/// How long a request may wait for a token of the exceeded limit; `None` if it may not wait.
fn max_delay(limits: &RequestLimits, exceeded: LimitExceeded) -> Option<Duration> {
    match limits.get(exceeded.limit).limiter().plan().action {
        Action::Delay { max, .. } => Some(max),
        Action::Reject | Action::Drop => None,
    }
}

/// A client that exceeded a rate limit.
#[derive(Clone, Copy)]
pub(in crate::proxy) struct Refused<'a> {
    pub(in crate::proxy) limiter: &'a Arc<Limiter>,
    pub(in crate::proxy) client: LimitSubject<'a>,
    pub(in crate::proxy) retry_after: Duration,
}

/// Applies the limit's action to a rate-limited client. A delayed client releases its `handshake`
/// slot while it waits. `Err` says how to close a client that was rejected or has disconnected.
pub(in crate::proxy) async fn apply_limit_action(
    refused: Refused<'_>,
    record: &SessionRecord,
    handshake: &mut Option<HandshakeSlot>,
    watch: ClientWatch<'_>,
) -> Result<(), (CloseMode, Outcome)> {
    let (mode, served) = match refused.limiter.plan().action {
        Action::Reject => (CloseMode::Close, Some(false)),
        Action::Drop => (CloseMode::Reset, Some(false)),
        Action::Delay { max, .. } => {
            drop(handshake.take());
            let waiting = wait_across_reloads(refused, record, time::now() + max);
            (CloseMode::Close, watch.unless_gone(waiting).await)
        }
    };
    match served {
        Some(true) => Ok(()),
        Some(false) => {
            refused.limiter.record_refusal(refused.client, time::now());
            Err((mode, Outcome::new(Reason::RateLimited, Side::Client)))
        }
        None => Err((mode, ABORTED)),
    }
}

/// Like [`wait_for_token`], but follows reloads that change or remove the rule's limit.
async fn wait_across_reloads(refused: Refused<'_>, record: &SessionRecord, until: Instant) -> bool {
    let (client, mut retry_after) = (refused.client, refused.retry_after);
    let mut limiter = Arc::clone(refused.limiter);
    loop {
        let next = tokio::select! {
            biased;
            served = wait_for_token(&limiter, client, retry_after, until) => return served,
            next = changed_limiter(record, &limiter) => next,
        };
        let Some(next) = next else { return true };
        let Decision::Refuse { retry_after: again } = decide(&next, client).await else {
            return true;
        };
        (limiter, retry_after) = (next, again);
    }
}

/// Resolves to the rule's new limiter, if any, once a reload replaces `limiter`.
async fn changed_limiter(record: &SessionRecord, limiter: &Arc<Limiter>) -> Option<Arc<Limiter>> {
    loop {
        // Subscribe before reading the rule, so that no reload is missed.
        let reloaded = record.listener.worker.reloaded.notified();
        if let Some(rule) = record.next_rule(&record.rule)
            && rule.limiter.as_ref().is_none_or(|now| !Arc::ptr_eq(now, limiter))
        {
            return rule.limiter.clone();
        }
        reloaded.await;
    }
}

/// Waits in the limiter's queue for a token. Returns `false` if the queue is full or the wait would
/// time out.
async fn wait_for_token(
    limiter: &Arc<Limiter>,
    client: LimitSubject<'_>,
    mut retry_after: Duration,
    until: Instant,
) -> bool {
    let Some(mut waiter) = limiter.enter_queue() else { return false };
    loop {
        let left = until.saturating_duration_since(time::now());
        if retry_after > left {
            return false;
        }
        // Sleep at least one timer tick, because another waiter may have taken the expected token.
        sleep(retry_after.max(Duration::from_millis(1))).await;
        let decision = match waiter.admit(client, time::now()) {
            Decision::Ask(ask) => {
                let answer = limiter.asker().ask(ask).await;
                waiter.answered(ask, answer, time::now())
            }
            decision => decision,
        };
        match decision {
            Decision::Refuse { retry_after: again } => retry_after = again,
            Decision::Admit | Decision::Ask(_) => return true,
        }
    }
}

/// Requests a permit from the cluster after this node has run out. Fails if the cluster denies it
/// too, or if the client disconnects.
pub(in crate::proxy) async fn request_permit(
    caps: &Arc<ConnectionCaps>,
    ip: IpAddr,
    denied: CapDenial,
    watch: ClientWatch<'_>,
) -> Result<Permit, Outcome> {
    match watch.unless_gone(request_until_granted(caps, ip, denied)).await {
        Some(requested) => requested.map_err(Outcome::from),
        None => Err(ABORTED),
    }
}

/// Records the rejection of `client`, if `reason` comes from `caps` or their queue.
pub(in crate::proxy) fn record_cap_refusal(caps: &ConnectionCaps, client: IpAddr, reason: Reason) {
    let cap = match reason {
        Reason::ClientCap => CapReached::PerClient,
        Reason::RuleCap | Reason::QueueFull | Reason::QueueTimeout => CapReached::Total,
        _ => return,
    };
    caps.record_refusal(cap, client, time::now());
}

/// Requests a permit for each limit, and repeats if other connections take the granted permit
/// first. After a burst this can happen several times in a row although permits are available.
async fn request_until_granted(
    caps: &Arc<ConnectionCaps>,
    ip: IpAddr,
    mut denied: CapDenial,
) -> Result<Permit, CapReached> {
    const MAX_REQUESTS: u32 = 50;
    for _ in 0..MAX_REQUESTS {
        let Some(reply) = caps.request_permits(denied) else { break };
        match reply.await {
            OwnerReply::Granted { .. } => match caps.acquire(ip) {
                Ok(permit) => return Ok(permit),
                Err(again) => denied = again,
            },
            OwnerReply::Refused { .. } => break,
            OwnerReply::Nobody => return caps.acquire_unconfirmed(ip),
        }
    }
    Err(denied.cap)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::base::LimitId;
    use crate::traffic::request_limits::{RequestLimit, RequestLimitPlan};
    use crate::traffic::{Algorithm, LimitKey, LimitPlan, LimitScope, Quota, Sharing};

    fn limits(algorithms: [Algorithm; 2], action: Action) -> RequestLimits {
        RequestLimits::new((1..).zip(algorithms).map(|(id, algorithm)| {
            let limit = LimitPlan {
                id: LimitId(id),
                algorithm,
                scope: LimitScope::Node,
                key: LimitKey::Client,
                action,
                ipv6_prefix: 64,
                exempt: Vec::new(),
                shadow: false,
                max_keys: 64,
                sharing: Sharing::default(),
            };
            let plan = RequestLimitPlan {
                name: "all".into(),
                limit,
                header: None,
                per_user: false,
                told: false,
            };
            Arc::new(RequestLimit::new(plan, (1, 2), time::now(), |_| {}))
        }))
    }

    fn refused(limits: &RequestLimits) -> u64 {
        (0..2).map(|limit| limits.get(limit).limiter().counts().refused).sum()
    }

    #[tokio::test]
    async fn a_request_over_a_limit_is_refused_at_once_or_waits_for_its_token() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let bucket = |rate| Algorithm::TokenBucket(Quota { rate, burst: 1.0 });
        let hour = Duration::from_secs(3600);
        let slow =
            Algorithm::FixedWindow { limit: NonZeroU32::MIN.saturating_add(1), window: hour };
        let delay = Action::Delay { queue: 1, max: Duration::from_secs(10) };
        for (action, rate, admitted) in [(Action::Reject, 0.001, 1), (delay, 50.0, 2)] {
            let limits = limits([bucket(rate), slow], action);
            let keys = limits.keys(client.into(), |_| None);
            assert!(admit_request(&limits, &keys, None).await.is_ok());
            assert_eq!(admit_request(&limits, &keys, None).await.is_ok(), admitted == 2);
            assert_eq!(refused(&limits), 2 - admitted);
            // Now the window is exhausted too, or the bucket is still empty.
            assert!(admit_request(&limits, &keys, None).await.is_err());
            assert_eq!(refused(&limits), 3 - admitted);
        }
    }
}
