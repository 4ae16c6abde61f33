//! Admission under a rule's rate and connection limits, including waits for a token or for another
//! node's reply. Callers box these waits, which are rare and would enlarge every connection's
//! future.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::time;
use tidegate_limits::request_limits::{
    LimitExceeded, RequestDecision, RequestKeys, RequestLimits, ShadowRejections,
};
use tidegate_limits::{
    Action, CapDenial, CapReached, ConnectionCaps, Decision, LimitSubject, Limiter, OwnerReply,
    Permit, QueuePlace, RELEASE_GRACE,
};
use tidegate_net::ClientWatch;
use tokio::time::sleep;

use super::context::HandshakeSlot;
use crate::listener::client_checks::reject_for_rate;
use crate::listener::pending_close::CloseMode;
use crate::outcome::{Outcome, Reason, Side};
use crate::session_record::SessionRecord;

/// The outcome for a client that disconnected while waiting.
pub(crate) const CLIENT_DISCONNECTED: Outcome =
    Outcome { reason: Reason::ClientGone, side: Side::Client };

/// Returns the limiter's decision. A strict limiter may first query another node, which takes
/// milliseconds.
pub async fn check_rate_limit(limiter: &Limiter, client: LimitSubject<'_>) -> Decision {
    match limiter.admit(client, time::now()) {
        Decision::Ask(query) => {
            let reply = limiter.asker().ask(query).await;
            limiter.answered(query, reply, time::now())
        }
        decision => decision,
    }
}

/// Counts the connection if `limiter` is a shadow limit, and marks it in `record` if it is over that
/// limit. Returns `false`, and counts nothing, for a limit that is enforced.
pub(super) fn admit_in_shadow_mode(
    limiter: &Limiter,
    client: LimitSubject<'_>,
    record: &SessionRecord,
) -> bool {
    let is_shadow = limiter.plan().shadow;
    if is_shadow && limiter.would_reject(client, time::now()) {
        record.is_shadow_rejected.store(true, Relaxed);
    }
    is_shadow
}

/// Admits a request under all of its rate limits or under none, and takes no token if cancelled. It
/// may wait for the cluster nodes that own its keys, and for tokens if the exceeded limit has
/// [`Action::Delay`].
///
/// `Ok` lists the shadow (dry-run) limits that would have rejected the request. `Err(Some(_))` names
/// the exceeded limit, and `Err(None)` means that `client` disconnected while waiting.
pub(crate) async fn admit_request(
    limits: &RequestLimits,
    keys: &RequestKeys,
    client: Option<ClientWatch<'_>>,
) -> Result<ShadowRejections, Option<LimitExceeded>> {
    let mut shadow_rejections = ShadowRejections::default();
    match limits.admit_recording_shadows(keys, time::now(), &mut shadow_rejections) {
        RequestDecision::Admit => Ok(shadow_rejections),
        RequestDecision::Reject(exceeded) if max_delay(limits, exceeded).is_none() => {
            Err(Some(exceeded))
        }
        decision => {
            let admitted = out_of_line(move || async move {
                let admission = wait_for_admission(limits, keys, (decision, shadow_rejections));
                match client {
                    None => Some(admission.await),
                    Some(client) => client.run_until_disconnect(admission).await,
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
    (mut decision, mut shadow_rejections): (RequestDecision, ShadowRejections),
) -> Result<ShadowRejections, LimitExceeded> {
    let mut queue_slot: Option<(usize, QueuePlace)> = None;
    let mut deadline = None;
    loop {
        let exceeded = match query_owners(limits, keys, (decision, shadow_rejections)).await {
            Err(exceeded) => exceeded,
            Ok(shadow_rejections) => {
                if let Some((_, queue_slot)) = queue_slot {
                    queue_slot.leave();
                }
                return Ok(shadow_rejections);
            }
        };
        let max_wait = max_delay(limits, exceeded).ok_or(exceeded)?;
        let now = time::now();
        let remaining = deadline.get_or_insert(now + max_wait).saturating_duration_since(now);
        let is_same_limit = |(limit, _): &(usize, QueuePlace)| *limit == exceeded.limit;
        if !queue_slot.as_ref().is_some_and(is_same_limit) {
            let limiter = limits.get(exceeded.limit).limiter();
            let new_slot = limiter.enter_queue().ok_or(exceeded)?;
            if let Some((_, previous_slot)) = queue_slot.replace((exceeded.limit, new_slot)) {
                previous_slot.leave();
            }
        }
        if exceeded.retry_after > remaining {
            return Err(exceeded);
        }
        // Sleep at least one timer tick, because another request may have taken the expected token.
        sleep(exceeded.retry_after.max(Duration::from_millis(1))).await;
        decision = limits.admit_recording_shadows(keys, time::now(), &mut shadow_rejections);
    }
}

/// Resolves a rate limit `decision` that depends on other nodes, by querying the node that owns
/// each key in turn. Returns the shadow (dry-run) limits that would have rejected the request, or
/// the limit that does reject it.
async fn query_owners(
    limits: &RequestLimits,
    keys: &RequestKeys,
    (mut decision, mut shadow_rejections): (RequestDecision, ShadowRejections),
) -> Result<ShadowRejections, LimitExceeded> {
    let mut pending = limits.wait_for_owners(keys, time::now());
    loop {
        match decision {
            RequestDecision::Admit => return Ok(shadow_rejections),
            RequestDecision::Reject(exceeded) => return Err(exceeded),
            RequestDecision::QueryOwner { limit, request } => {
                let reply = limits
                    .get(limit)
                    .limiter()
                    .asker()
                    .ask_tokens(request, limits.cost_of(limit))
                    .await;
                decision = pending.apply_reply(limit, request, reply, time::now());
                shadow_rejections = pending.shadow_rejections();
            }
        }
    }
}

/// How long a request may wait for a token of the exceeded limit; `None` if it may not wait.
fn max_delay(limits: &RequestLimits, exceeded: LimitExceeded) -> Option<Duration> {
    match limits.get(exceeded.limit).limiter().plan().action {
        Action::Delay { max: max_wait, .. } => Some(max_wait),
        Action::Reject | Action::Drop => None,
    }
}

/// A client that exceeded a rate limit.
#[derive(Clone, Copy)]
pub(crate) struct RateLimitedClient<'a> {
    pub(crate) limiter: &'a Arc<Limiter>,
    pub(crate) client: LimitSubject<'a>,
    pub(crate) retry_after: Duration,
}

/// Applies the limit's action to a rate-limited client. A delayed client releases its `handshake`
/// slot while it waits. `Err` says how to close a client that was rejected or has disconnected.
pub(super) async fn apply_limit_action(
    limited: RateLimitedClient<'_>,
    record: &SessionRecord,
    handshake: &mut Option<HandshakeSlot>,
    watch: ClientWatch<'_>,
) -> Result<(), (CloseMode, Outcome)> {
    let (mode, admitted) = match limited.limiter.plan().action {
        Action::Reject => (CloseMode::Graceful, Some(false)),
        Action::Drop => (CloseMode::Reset, Some(false)),
        Action::Delay { max: max_wait, .. } => {
            drop(handshake.take());
            let token_wait = wait_across_reloads(limited, record, time::now() + max_wait);
            (CloseMode::Graceful, watch.run_until_disconnect(token_wait).await)
        }
    };
    match admitted {
        Some(true) => Ok(()),
        Some(false) => Err((mode, reject_for_rate(limited.limiter, limited.client, time::now()))),
        None => Err((mode, CLIENT_DISCONNECTED)),
    }
}

/// Waits for a rate limit token until `deadline`, and switches to the new limiter if a reload
/// replaces it. Returns whether the client is admitted, which it also is if the limit is removed.
async fn wait_across_reloads(
    limited: RateLimitedClient<'_>,
    record: &SessionRecord,
    deadline: Instant,
) -> bool {
    let (client, mut retry_after) = (limited.client, limited.retry_after);
    let mut limiter = Arc::clone(limited.limiter);
    loop {
        let new_limiter = tokio::select! {
            biased;
            admitted = wait_for_token(&limiter, client, retry_after, deadline) => return admitted,
            new_limiter = wait_for_new_limiter(record, &limiter) => new_limiter,
        };
        let Some(new_limiter) = new_limiter else { return true };
        let Decision::Refuse { retry_after: next_retry_after } =
            check_rate_limit(&new_limiter, client).await
        else {
            return true;
        };
        (limiter, retry_after) = (new_limiter, next_retry_after);
    }
}

/// Resolves to the rule's new limiter, if any, once a reload replaces `limiter`.
async fn wait_for_new_limiter(
    record: &SessionRecord,
    limiter: &Arc<Limiter>,
) -> Option<Arc<Limiter>> {
    loop {
        // Subscribe before reading the rule, so that no reload is missed.
        let reloaded = record.listener.worker.reloaded.notified();
        if let Some(rule) = record.reloaded_rule(&record.rule)
            && rule.limiter.as_ref().is_none_or(|current| !Arc::ptr_eq(current, limiter))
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
    deadline: Instant,
) -> bool {
    let Some(mut waiter) = limiter.enter_queue() else { return false };
    loop {
        let remaining = deadline.saturating_duration_since(time::now());
        if retry_after > remaining {
            return false;
        }
        // Sleep at least one timer tick, because another waiter may have taken the expected token.
        sleep(retry_after.max(Duration::from_millis(1))).await;
        let decision = match waiter.admit(client, time::now()) {
            Decision::Ask(query) => {
                let reply = limiter.asker().ask(query).await;
                waiter.answered(query, reply, time::now())
            }
            decision => decision,
        };
        match decision {
            Decision::Refuse { retry_after: next_retry_after } => retry_after = next_retry_after,
            Decision::Admit | Decision::Ask(_) => return true,
        }
    }
}

/// Requests a permit from the cluster after this node has run out. Fails if the cluster denies it
/// too, or if the client disconnects.
pub(crate) async fn request_permit(
    caps: &Arc<ConnectionCaps>,
    ip: IpAddr,
    denial: CapDenial,
    watch: ClientWatch<'_>,
) -> Result<Permit, Outcome> {
    match watch.run_until_disconnect(request_until_granted(caps, ip, denial)).await {
        Some(result) => result.map_err(Outcome::from),
        None => Err(CLIENT_DISCONNECTED),
    }
}

/// Records the rejection of `client`, if `reason` comes from `caps` or their queue.
pub(crate) fn record_cap_rejection(caps: &ConnectionCaps, client: IpAddr, reason: Reason) {
    let cap = match reason {
        Reason::ClientCap => CapReached::PerClient,
        Reason::RuleCap | Reason::QueueFull | Reason::QueueTimeout => CapReached::Total,
        _ => return,
    };
    caps.record_refusal(cap, client, time::now());
}

/// Requests a concurrency permit from the cluster after a local `denial`. Other connections can take
/// a granted permit first, so the request is repeated up to `MAX_REQUESTS` times. If no node
/// replies, this node decides alone. The error is the limit that was reached.
pub(crate) async fn request_until_granted(
    caps: &Arc<ConnectionCaps>,
    ip: IpAddr,
    mut denial: CapDenial,
) -> Result<Permit, CapReached> {
    const MAX_REQUESTS: u32 = 50;
    let mut was_refused = false;
    for _ in 0..MAX_REQUESTS {
        let Some(reply) = caps.request_permits(denial) else { break };
        match reply.await {
            OwnerReply::Granted { .. } => {}
            OwnerReply::Refused { .. } if was_refused => break,
            OwnerReply::Refused { .. } => {
                was_refused = true;
                sleep(RELEASE_GRACE).await;
            }
            OwnerReply::Nobody => return caps.acquire_unconfirmed(ip),
        }
        match caps.acquire(ip) {
            Ok(permit) => return Ok(permit),
            Err(next_denial) => denial = next_denial,
        }
    }
    Err(denial.cap)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tidegate_base::common::LimitId;
    use tidegate_limits::request_limits::{RequestLimit, RequestLimitPlan};
    use tidegate_limits::{Algorithm, LimitKey, LimitPlan, LimitScope, Quota, Sharing};

    use super::*;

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
                claim: None,
                plans: None,
                charge: None,
                advertise_quota: false,
                status: 429,
            };
            Arc::new(RequestLimit::new(plan, (1, 2), time::now(), |_| {}))
        }))
    }

    fn rejected_count(limits: &RequestLimits) -> u64 {
        (0..2).map(|limit| limits.get(limit).limiter().counts().refused).sum()
    }

    /// A token bucket with a burst of 1 rejects the second request, or delays and then admits it,
    /// depending on the action. The third request fails in both cases.
    #[tokio::test]
    async fn request_over_limit_is_rejected_or_delayed() {
        let client = IpAddr::from([192, 0, 2, 1]);
        let bucket = |rate| Algorithm::TokenBucket(Quota { rate, burst: 1.0 });
        let hour = Duration::from_secs(3600);
        let hourly_window =
            Algorithm::FixedWindow { limit: NonZeroU32::MIN.saturating_add(1), window: hour };
        let delay = Action::Delay { queue: 1, max: Duration::from_secs(10) };
        for (action, rate, admitted) in [(Action::Reject, 0.001, 1), (delay, 50.0, 2)] {
            let limits = limits([bucket(rate), hourly_window], action);
            let keys = limits.keys(client.into(), |_| None);
            assert!(admit_request(&limits, &keys, None).await.is_ok());
            assert_eq!(admit_request(&limits, &keys, None).await.is_ok(), admitted == 2);
            assert_eq!(rejected_count(&limits), 2 - admitted);
            // Now the window is exhausted too, or the bucket is still empty.
            assert!(admit_request(&limits, &keys, None).await.is_err());
            assert_eq!(rejected_count(&limits), 3 - admitted);
        }
    }
}
