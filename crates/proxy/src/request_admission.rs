//! Admits a request under its rate limits, and carries out the waits that the decision requires.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tidegate_base::common::out_of_line::out_of_line;
use tidegate_base::common::time;
use tidegate_limits::request_limits::{
    AdmissionStep, LimitExceeded, PendingAdmission, RequestDecision, RequestKeys, RequestLimits,
    ShadowRejections,
};
use tidegate_net::ClientWatch;
use tokio::time::sleep_until;

/// The final decision of a request's rate limits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Admission {
    /// Lists the shadow (dry-run) limits that would have rejected the request.
    Admitted(ShadowRejections),
    Rejected(LimitExceeded),
    /// The client disconnected while the request waited.
    ClientGone,
}

/// Admits a request under all of its rate limits or under none, and takes no token if cancelled. It
/// may wait for the cluster nodes that own its keys, and for the tokens of a limit that delays.
pub(crate) async fn admit_request(
    limits: &RequestLimits,
    keys: &RequestKeys,
    client: Option<ClientWatch<'_>>,
) -> Admission {
    let mut shadow_rejections = ShadowRejections::default();
    match limits.admit_recording_shadows(keys, time::now(), &mut shadow_rejections) {
        RequestDecision::Admit => return Admission::Admitted(shadow_rejections),
        RequestDecision::Reject(exceeded) if limits.max_delay(exceeded.limit).is_none() => {
            return Admission::Rejected(exceeded);
        }
        RequestDecision::Reject(_) | RequestDecision::Delay(_) | RequestDecision::QueryOwners => {}
    }
    // The wait is boxed, because it would enlarge the future of every request.
    out_of_line(move || async move {
        let admission = wait_for_admission(limits, keys);
        match client {
            None => admission.await,
            Some(client) => {
                client.run_until_disconnect(admission).await.unwrap_or(Admission::ClientGone)
            }
        }
    })
    .await
}

async fn wait_for_admission(limits: &RequestLimits, keys: &RequestKeys) -> Admission {
    let mut pending = PendingAdmission::new(limits, *keys, time::now());
    loop {
        match pending.advance(time::now()) {
            AdmissionStep::Admit(shadow_rejections) => {
                return Admission::Admitted(shadow_rejections);
            }
            AdmissionStep::Reject(exceeded) => return Admission::Rejected(exceeded),
            AdmissionStep::WaitUntil(ready_at) => sleep_until(ready_at.into()).await,
            AdmissionStep::QueryOwners(queries) => {
                let mut replies = FuturesUnordered::new();
                for query in queries {
                    let owners = limits.get(query.limit).limiter().asker();
                    let reply = owners.ask_tokens(query.request, query.terms);
                    replies.push(async move { (query, reply.await) });
                }
                // Each grant is recorded as it arrives, so that a cancellation releases it.
                while let Some((query, reply)) = replies.next().await {
                    pending.record_reply(&query, reply, time::now());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::num::NonZeroU32;
    use std::sync::Arc;
    use std::time::Duration;

    use tidegate_base::common::LimitId;
    use tidegate_limits::request_limits::{RequestLimit, RequestLimitPlan};
    use tidegate_limits::{Action, Algorithm, LimitKey, LimitPlan, LimitScope, Quota, Sharing};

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
                clients: Default::default(),
                plans: None,
                charge: None,
                advertise_quota: false,
                status: 429,
            };
            Arc::new(RequestLimit::new(plan, (1, 2), time::now(), |_| {}))
        }))
    }

    async fn is_admitted(limits: &RequestLimits, keys: &RequestKeys) -> bool {
        matches!(admit_request(limits, keys, None).await, Admission::Admitted(_))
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
            assert!(is_admitted(&limits, &keys).await);
            assert_eq!(is_admitted(&limits, &keys).await, admitted == 2);
            assert_eq!(rejected_count(&limits), 2 - admitted);
            // Now the window is exhausted too, or the bucket is still empty.
            assert!(!is_admitted(&limits, &keys).await);
            assert_eq!(rejected_count(&limits), 3 - admitted);
        }
    }
}
