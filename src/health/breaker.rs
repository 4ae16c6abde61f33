//! The plan of a circuit breaker, and which answers count as failures to it.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use crate::base::Ratio;

/// When a backend gets no requests for a while, because those before have failed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BreakerPlan {
    /// Failures in a row that open the circuit; 0: none do.
    pub failures: u32,
    /// The share of failures within [`ErrorRate::WINDOW`](super::ErrorRate::WINDOW) that opens it;
    /// `None`: none does.
    pub error_rate: Option<Ratio>,
    /// Fewer requests than this within that time say nothing about the share.
    pub min_requests: u32,
    /// An answer that begins later than this counts as a failure; `None`: however late.
    pub max_latency: Option<Duration>,
    /// From the last failure to the next probe.
    pub open_for: Duration,
    /// Requests at once in one pool, from one node; `None`: any number.
    pub max_requests: Option<NonZeroU32>,
}

impl Default for BreakerPlan {
    fn default() -> Self {
        BreakerPlan {
            failures: 5,
            error_rate: None,
            min_requests: 20,
            max_latency: None,
            open_for: Duration::from_secs(10),
            max_requests: None,
        }
    }
}

/// What was wrong with an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerFault {
    /// A status that says that the server has failed.
    Status(u16),
    /// It began too late.
    Late(Duration),
}

impl BreakerPlan {
    /// Whether circuits ever open. Without, the plan only says how many requests there may be.
    pub fn opens(&self) -> bool {
        self.failures > 0 || self.error_rate.is_some()
    }

    /// What is wrong with an answer of this status that took `took` to begin. A 404 is an answer, and
    /// so is a 429: the client asks too often, and would elsewhere. A 503 is none, also with
    /// `Retry-After`: to be left alone is what it asks for.
    pub fn fault(&self, status: u16, took: Duration) -> Option<AnswerFault> {
        match status {
            500 | 502..=504 => Some(AnswerFault::Status(status)),
            // Another protocol has begun, or an error of the client was found late.
            101 | 400..=499 => None,
            _ => self.max_latency.filter(|most| took > *most).map(|_| AnswerFault::Late(took)),
        }
    }
}

impl fmt::Display for AnswerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AnswerFault::Status(status) => write!(f, "status {status}"),
            AnswerFault::Late(took) => write!(f, "slow response: {} ms", took.as_millis()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_failed_is_told_from_one_that_refuses() {
        let plan = BreakerPlan::default();
        let fails = |status| plan.fault(status, Duration::from_secs(50)).is_some();
        let failures: Vec<u16> = (100..=599).filter(|status| fails(*status)).collect();
        assert_eq!(failures, [500, 502, 503, 504]);
    }

    #[test]
    fn an_answer_is_late_only_where_a_latency_is_set() {
        let most = Duration::from_millis(200);
        let plan = BreakerPlan { max_latency: Some(most), ..BreakerPlan::default() };
        let late = most + Duration::from_millis(1);
        assert_eq!(plan.fault(200, most), None);
        assert_eq!(plan.fault(200, late), Some(AnswerFault::Late(late)));
        assert_eq!(plan.fault(101, late), None);
        assert_eq!(plan.fault(503, late), Some(AnswerFault::Status(503)));
    }
}
