//! The results of probes. A probe's path names its node and start time, so it can be recognized in
//! a mirrored request, a span or a line of `tail`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use regex::Regex;
use serde_json::Value;

/// The bearer token and the cookie of every probe.
pub(super) const CREDENTIAL: &str = "credential-of-a-probe";

static PROBE_PATH: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"/probe/([0-9])/([0-9]+\.[0-9]+)/").unwrap());

/// A receiver of copies or descriptions of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::faults) enum Sink {
    Mirror,
    Collector,
    /// `tidegate tail` on this node.
    Tail(usize),
}

/// One probe of a node, and the state of the sinks after it.
#[derive(Clone, Debug, Default)]
pub(in crate::faults) struct FeatureSample {
    pub(in crate::faults) at: f64,
    pub(in crate::faults) node: usize,
    /// The instance's port in Consul.
    pub(in crate::faults) registered_port: u16,
    pub(in crate::faults) status: Option<u16>,
    /// The port of the server that responded to the HTTP/1.1 request.
    pub(in crate::faults) port: Option<u16>,
    pub(in crate::faults) http3_status: Option<u16>,
    /// The start of the node's latest probe that each sink has received, or 0.
    pub(in crate::faults) delivered: Vec<(Sink, f64)>,
    /// A sink that has received the credential since the previous sample.
    pub(in crate::faults) leak: Option<Sink>,
}

#[derive(Default)]
pub(super) struct Deliveries {
    latest: BTreeMap<(Sink, usize), f64>,
    pub(super) leak: Option<Sink>,
    /// The webhook's messages that are not in the history yet.
    pub(super) messages: Vec<Value>,
    message_ids: BTreeSet<String>,
}

impl Deliveries {
    pub(super) fn record(&mut self, sink: Sink, message: &str) {
        for probe in PROBE_PATH.captures_iter(message) {
            let latest = self.latest.entry((sink, probe[1].parse().unwrap())).or_default();
            *latest = latest.max(probe[2].parse().unwrap());
        }
        if message.contains(CREDENTIAL) {
            self.leak = Some(sink);
        }
    }

    /// Messages arrive at least once, so the receiver ignores an ID that it knows.
    pub(super) fn record_message(&mut self, id: String, message: Value) {
        if self.message_ids.insert(id) {
            self.messages.push(message);
        }
    }

    pub(super) fn latest(&self, sink: Sink, node: usize) -> f64 {
        self.latest.get(&(sink, node)).copied().unwrap_or_default()
    }
}

pub(super) fn probe_path(node: usize, at: f64) -> String {
    format!("/probe/{node}/{at:.2}/")
}

#[test]
fn deliveries_keep_the_latest_probe_and_notice_credentials() {
    let mut deliveries = Deliveries::default();
    deliveries.record(Sink::Mirror, &(probe_path(1, 7.5) + &probe_path(1, 3.0)));
    assert_eq!([0, 1].map(|node| deliveries.latest(Sink::Mirror, node)), [0.0, 7.5]);
    assert_eq!(deliveries.leak, None);
    deliveries.record(Sink::Collector, &format!("Bearer {CREDENTIAL}"));
    assert_eq!(deliveries.leak, Some(Sink::Collector));
}
