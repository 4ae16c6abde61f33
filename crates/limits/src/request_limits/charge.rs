//! The settings and counters of a limit that takes each request's cost from its response.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_base::common::metrics::Sink;

/// The validated `charge` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChargePlan {
    /// Where a response reports its cost.
    pub source: CostSource,
    /// The tokens that admission takes.
    pub reserve: u32,
    /// How long a response is still read after its client has disconnected.
    pub drain_timeout: Duration,
}

/// Where a response reports its cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CostSource {
    /// The header or trailer with this name.
    Header(Arc<str>),
    /// A JSON body or server-sent events. The cost is the sum of the last value at each path.
    Json(Vec<Arc<[String]>>),
}

/// How a reservation was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChargeResult {
    /// The response reported its cost.
    Reported,
    /// The response came from the proxy or its cache, or was a 4xx or 5xx without a cost.
    Refunded,
    /// The response was complete and had no cost.
    Missing,
    /// The cost was not a number in the supported range.
    Invalid,
    /// The response was interrupted before its final cost was known.
    Incomplete,
}

/// The settlements of one limit on this node.
#[derive(Debug, Default)]
pub struct ChargeCounters {
    /// Indexed by [`ChargeResult`].
    results: [AtomicU64; 5],
    tokens: AtomicU64,
}

impl ChargeCounters {
    /// Counts a request whose final charge is `tokens`.
    pub fn record(&self, result: ChargeResult, tokens: u64) {
        self.tokens.fetch_add(tokens, Relaxed);
        self.results[result as usize].fetch_add(1, Relaxed);
    }

    /// The sum of all final charges.
    pub fn tokens(&self) -> u64 {
        self.tokens.load(Relaxed)
    }

    /// Reports the counters, with `name` as the `rule` label.
    pub fn collect(&self, name: &str, out: &mut dyn Sink) {
        let help = "Requests that a metered rate limit settled on this node, by result.";
        let results = ["reported", "refunded", "missing", "invalid", "incomplete"];
        for (result, count) in results.into_iter().zip(&self.results) {
            let labels = &[("rule", name), ("result", result)];
            out.counter("tidegate_limit_charges_total", help, labels, count.load(Relaxed));
        }
        let help = "Tokens that a metered rate limit charged on this node, after settlement.";
        out.counter("tidegate_limit_charged_tokens_total", help, &[("rule", name)], self.tokens());
    }
}
