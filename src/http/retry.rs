//! Which failures are retried, and the backoff between attempts.
//!
//! ```text
//!   send  ─▶ response                            ─▶ the client
//!        └─▶ Failure ─ RetryPlan::allows ─ budget ─▶ next attempt, on another backend
//! ```
//!
//! A request is retried only when that is safe. If no backend received it, any method can be
//! retried. Otherwise, the method must be configured as retryable.

use std::time::Duration;

use super::grpc::GrpcStatus;
use crate::base::Ratio;

/// Methods that may be sent twice (RFC 9110, section 9.2.2).
const IDEMPOTENT: [&str; 6] = ["GET", "HEAD", "PUT", "DELETE", "OPTIONS", "TRACE"];

/// The initial backoff before retrying a backend that has already failed.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The maximum backoff.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Whether `method` is idempotent according to RFC 9110.
pub fn is_idempotent(method: &str) -> bool {
    IDEMPOTENT.contains(&method)
}

/// The retry configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct RetryPlan {
    /// Whether to retry after a failed connect.
    pub connect: bool,
    /// Whether to retry if the connection closes before the first response byte.
    pub refused: bool,
    /// The inclusive ranges of statuses to retry.
    pub statuses: Vec<(u16, u16)>,
    /// The gRPC statuses to retry. `methods` does not apply, because every gRPC call is a POST.
    pub grpc: Vec<GrpcStatus>,
    /// Maximum number of attempts, including the first.
    pub attempts: u32,
    /// Timeout for the response to start while another attempt is possible. Zero means that only
    /// the normal timeout applies.
    pub per_try_timeout: Duration,
    /// Maximum retries, as a fraction of the requests to the pool.
    pub budget: Ratio,
    /// The methods that may be retried after a backend has received the request.
    pub methods: RetriedMethods,
}

/// The methods that may be retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RetriedMethods {
    /// The idempotent methods of RFC 9110.
    Idempotent,
    /// All methods.
    All,
    /// Only the listed methods.
    Listed(Vec<String>),
}

/// How an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No connection to a backend could be established.
    Connect,
    /// The backend closed the connection before the request arrived.
    Unheard,
    /// The backend closed the connection without responding. It may have processed the request.
    Refused,
    /// The backend returned this status. An invalid response counts as 502.
    Status(u16),
    /// The backend failed a gRPC call with this status before sending any message.
    Grpc(GrpcStatus),
    /// The response did not start in time.
    Slow,
}

impl Default for RetryPlan {
    fn default() -> Self {
        RetryPlan {
            connect: true,
            refused: true,
            statuses: vec![(502, 502), (503, 503), (504, 504)],
            grpc: Vec::new(),
            attempts: 2,
            per_try_timeout: Duration::ZERO,
            budget: Ratio::percent(20.0),
            methods: RetriedMethods::Idempotent,
        }
    }
}

impl RetryPlan {
    /// Whether a response with `status` counts as a failure.
    pub fn is_failure(&self, status: u16) -> bool {
        self.statuses.iter().any(|(from, to)| (*from..=*to).contains(&status))
    }

    /// Whether a request with `method` may be retried after `failure`.
    pub fn allows(&self, failure: Failure, method: &str) -> bool {
        match failure {
            Failure::Connect => self.connect,
            Failure::Unheard => self.refused,
            Failure::Refused => self.refused && self.methods.contain(method),
            Failure::Status(status) => self.is_failure(status) && self.methods.contain(method),
            Failure::Grpc(status) => self.grpc.contains(&status),
            Failure::Slow => self.methods.contain(method),
        }
    }
}

impl RetriedMethods {
    /// Whether a request with `method` may be retried after a backend has received it.
    pub fn contain(&self, method: &str) -> bool {
        match self {
            RetriedMethods::Idempotent => is_idempotent(method),
            RetriedMethods::All => true,
            RetriedMethods::Listed(methods) => methods.iter().any(|listed| listed == method),
        }
    }
}

/// The backoff before retrying failed backends, after `before` earlier pauses. It doubles each time
/// and is jittered to between 50% and 100%, so that requests that failed together do not retry
/// together. `random` is between 0 and 1.
pub fn pause(before: u32, random: f64) -> Duration {
    let longest = FIRST_PAUSE.saturating_mul(1 << before.min(16)).min(LONGEST_PAUSE);
    longest.mul_f64(0.5 + 0.5 * random.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_backend_has_taken_may_go_to_another_one_by_any_method() {
        let plan = RetryPlan::default();
        for (failure, get, post) in [
            (Failure::Connect, true, true),
            (Failure::Unheard, true, true),
            (Failure::Refused, true, false),
            (Failure::Slow, true, false),
            (Failure::Status(503), true, false),
            (Failure::Status(500), false, false),
        ] {
            let allowed = ["GET", "POST"].map(|method| plan.allows(failure, method));
            assert_eq!(allowed, [get, post], "{failure:?}");
        }
    }

    #[test]
    fn calls_are_repeated_for_the_statuses_that_are_named() {
        let plan = RetryPlan { grpc: vec![GrpcStatus::Unavailable], ..RetryPlan::default() };
        let allowed = [GrpcStatus::Unavailable, GrpcStatus::Internal]
            .map(|status| plan.allows(Failure::Grpc(status), "POST"));
        assert_eq!(allowed, [true, false]);
        assert!(!RetryPlan::default().allows(Failure::Grpc(GrpcStatus::Unavailable), "POST"));
    }

    #[test]
    fn methods_are_those_that_are_named() {
        let contained = |methods: RetriedMethods| {
            ["GET", "PUT", "POST", "PATCH", "post"].map(|method| methods.contain(method))
        };
        assert_eq!(contained(RetriedMethods::Idempotent), [true, true, false, false, false]);
        assert_eq!(contained(RetriedMethods::All), [true; 5]);
        let listed = RetriedMethods::Listed(vec!["GET".into(), "POST".into()]);
        assert_eq!(contained(listed), [true, false, true, false, false]);
    }

    #[test]
    fn only_what_is_listed_leads_to_another_try() {
        let plan = RetryPlan {
            connect: false,
            refused: false,
            statuses: vec![(429, 429), (500, 599)],
            ..RetryPlan::default()
        };
        for failure in [Failure::Connect, Failure::Unheard, Failure::Refused] {
            assert!(!plan.allows(failure, "GET"), "{failure:?}");
        }
        let failures = [428, 429, 430, 499, 500, 599].map(|status| plan.is_failure(status));
        assert_eq!(failures, [false, true, false, false, true, true]);
    }

    #[test]
    fn pauses_grow_to_a_second_and_differ() {
        let ms = |before, random| pause(before, random).as_millis();
        assert_eq!(
            [0, 1, 2, 3, 4, 5, 40].map(|n| ms(n, 1.0)),
            [50, 100, 200, 400, 800, 1000, 1000]
        );
        assert_eq!((ms(0, 0.0), ms(2, 0.5), ms(9, 0.0)), (25, 150, 500));
    }
}
