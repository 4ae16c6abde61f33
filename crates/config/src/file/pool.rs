//! Backend and pool settings.

use tidegate_base::balance::HashBalanceFactor;
use tidegate_base::common::{Endpoint, Ratio, Service, ServiceError};
use tidegate_base::health::{BreakerPlan, OutlierPlan};

use super::*;
use crate::error::{Problem, quote};
use crate::scalars::{BackendAddress, SrvName};
use crate::schema::parsers::tls_name;

keywords! {
    enum Balance {
        WeightedRoundRobin = "weighted_round_robin",
        LeastConnections = "least_connections",
        PowerOfTwo = "power_of_two",
        ConsistentHash = "consistent_hash",
        Random = "random",
        PeakEwma = "peak_ewma",
        ActiveStandby = "active_standby",
    }
    aliases {
        "round_robin" => "weighted_round_robin",
        "roundrobin" => "weighted_round_robin",
        "least_conn" => "least_connections",
        "leastconn" => "least_connections",
        "ip_hash" => "consistent_hash",
        // HAProxy.
        "static_rr" => "weighted_round_robin",
        "source" => "consistent_hash",
        "random(1)" => "random",
        "random(2)" => "power_of_two",
        // nginx. Hashes of anything but the client address are configured with `hash_by`.
        "hash" => "consistent_hash",
        "hash $remote_addr" => "consistent_hash",
        "hash $remote_addr consistent" => "consistent_hash",
        "hash $binary_remote_addr" => "consistent_hash",
        "hash $binary_remote_addr consistent" => "consistent_hash",
        "random two" => "power_of_two",
        "random two least_conn" => "power_of_two",
        "least_time" => "peak_ewma",
        "least_time header" => "peak_ewma",
    }
    mistakes {
        "least_request" => "write `least_connections`",
        "ring_hash" | "maglev" | "client_ip_hash" => "write `consistent_hash`",
        "p2c" | "random_choose" => "write `power_of_two`",
        "wrr" => "write `weighted_round_robin`",
        "cookie" | "sticky" => "remove the key, and give the rule or route `sticky: cookie`",
        "uri" | "uri_hash" => "write `consistent_hash`, and give the rule or route `hash_by: path`",
        "url_param" => "write `consistent_hash`, and give the rule or route `hash_by: query:NAME`",
        "hdr" => "write `consistent_hash`, and give the rule or route `hash_by: header:NAME`",
        "hash $uri" => "write `consistent_hash`, and give the rule or route `hash_by: path`",
        "hash $request_uri" => "write `consistent_hash`, and give the rule or route `hash_by: '{path}{query}'`",
        "hash $request_uri consistent" => "write `consistent_hash`, and give the rule or route `hash_by: '{path}{query}'`",
    }
}

keywords! { enum BackupPolicy { All = "all", First = "first" } }

pub(super) const BACKENDS: Kind = List(&Shorthand(Backend::KEYS));

section! {
    struct Backend {
        address: Option<Scalar<BackendAddress>>
            => required_unless(Text(any::<BackendAddress>), &["srv", "kubernetes", "consul"]);
        srv: Option<Scalar<SrvName>> => optional(Text(any::<SrvName>));
        kubernetes: Option<String> => optional(NAME);
        port: Option<String> => optional(NAME);
        consul: Option<String> => optional(NAME);
        tag: Option<String>
            => guard(NAME, "all instances receive traffic");
        name: Option<String> => optional(IDENTIFIER);
        weight: u32 = 1 => optional(Int(0, 65_535));
        backup: bool => optional(Bool);
        max_connections: Option<u32> => guard(COUNT, "this backend has no limit of its own");
        check_port: Option<u16> => optional(PORT);
        server_name: Option<ServerName> => optional(Text(tls_name));
        tls: Option<BackendTls> => guard(
            Section(BackendTls::KEYS),
            "this backend uses the rule's `backend_tls` setting",
        );
        zone: Option<String> => optional(NAME);
    }
}

impl Backend {
    /// The address, SRV name or service, or `None` if it is invalid.
    pub(crate) fn endpoint(&self) -> Option<Endpoint> {
        let address = self.address.as_ref().map(|address| &address.0.endpoint);
        let name = address.or(self.srv.as_ref().map(|name| &name.0.0));
        name.cloned().or_else(|| Some(self.service()?.ok()?.endpoint()))
    }

    /// The service that `kubernetes` or `consul` names.
    pub(crate) fn service(&self) -> Option<Result<Service, ServiceError>> {
        match &self.kubernetes {
            Some(path) => Some(Service::kubernetes(path, self.port.as_deref())),
            None => Some(Service::consul(self.consul.as_ref()?, self.tag.as_deref())),
        }
    }

    /// Moves a service from `address` to its own keys, so that both spellings have the same digest.
    pub(super) fn normalize_service(&mut self) {
        if self.service().is_some() || self.port.is_some() || self.tag.is_some() {
            return;
        }
        match self.address.as_ref().and_then(|address| address.0.endpoint.service()) {
            Some(Service::Kubernetes { namespace, name, port }) => {
                self.kubernetes = Some(format!("{namespace}/{name}"));
                self.port = port.as_deref().map(str::to_owned);
            }
            Some(Service::Consul { name, tag }) => {
                self.consul = Some(name.to_string());
                self.tag = tag.as_deref().map(str::to_owned);
            }
            None => return,
        }
        self.address = None;
    }
}

section! {
    struct Outlier {
        failures: OrAuto<u32> => optional(Kind::OrAuto(&COUNT_OR_NONE));
        eject_for: Scalar<Duration> = Scalar(OutlierPlan::default().eject_for) => optional(TIMEOUT);
        max_ejected: Scalar<Ratio> = Scalar(OutlierPlan::default().max_ejected)
            => optional(Kind::Ratio);
    }
}

section! {
    struct CircuitBreaker {
        failures: u32 = BreakerPlan::default().failures => optional(COUNT_OR_NONE);
        open_for: Scalar<Duration> = Scalar(BreakerPlan::default().open_for) => optional(TIMEOUT);
        max_requests: Option<u32> => guard(COUNT, "concurrent requests are not limited");
        error_rate: Option<Scalar<Ratio>> => optional(Kind::Ratio);
        min_requests: u32 = BreakerPlan::default().min_requests => optional(COUNT);
        max_latency: Option<Scalar<Duration>> => optional(TIMEOUT);
    }
}

section! {
    /// `100` or `auto`, or `{ limit: 100 }`.
    struct BackendConnectionLimit {
        limit: Option<OrAuto<u32>> => required(Kind::OrAuto(&COUNT));
        scope: Option<Scope> => SCOPE;
        adaptive: bool => guard(Bool, "the limit is fixed");
    }
}

impl BackendConnectionLimit {
    /// The key that makes the limit adaptive, if there is one.
    pub(crate) fn adaptive_key(&self) -> Option<&'static str> {
        match self.limit {
            Some(OrAuto::Auto) => Some("backend_connection_limit"),
            _ => self.adaptive.then_some("backend_connection_limit.adaptive"),
        }
    }
}

section! {
    /// `schema_check/implied.rs` supplies the defaults of a fair queue.
    struct BackendQueue {
        size: u32 => optional(COUNT_OR_NONE);
        timeout: Scalar<Duration> = seconds(1) => optional(TIMEOUT);
        order: QueueOrder = QueueOrder::Fifo => optional(QueueOrder::KIND);
    }
}

keywords! { enum QueueOrder { Fifo = "fifo", Fair = "fair" } }

keywords! { enum QueuePriority { High = "high", Normal = "normal", Low = "low" } }

/// `hash_balance_factor`.
pub(crate) type HashFactor = Scalar<HashBalanceFactor>;

impl ConfigScalar for HashBalanceFactor {
    fn parse(text: &str) -> Result<Self, Problem> {
        text.parse().ok().and_then(HashBalanceFactor::new).ok_or_else(|| {
            let message = format!("{} is not a number from 1 to 10", quote(text));
            Problem::new(message, "write a multiple of the mean load, such as `1.5` for 150%")
        })
    }

    fn canonical(&self) -> String {
        self.get().to_string()
    }
}
