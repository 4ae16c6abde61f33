//! Backend and pool settings.

use super::*;
use crate::base::{Endpoint, Ratio};
use crate::config::scalars::{BackendAddress, SrvName};
use crate::config::schema::parsers::tls_name;
use crate::health::{BreakerPlan, OutlierPlan};

keywords! {
    enum Balance {
        WeightedRoundRobin = "weighted_round_robin",
        LeastConnections = "least_connections",
        PowerOfTwo = "power_of_two",
        ConsistentHash = "consistent_hash",
        Random = "random",
        PeakEwma = "peak_ewma",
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
        // nginx. Hashes of anything but the client address are configured with `sticky`.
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
}

keywords! { enum BackupPolicy { All = "all", First = "first" } }

impl BackupPolicy {
    pub(super) fn is_all(&self) -> bool {
        *self == BackupPolicy::All
    }
}

pub(super) const BACKENDS: Kind = List(&Shorthand(Backend::KEYS));

section! {
    struct Backend {
        address: Option<Scalar<BackendAddress>>
            => required_unless(Text(any::<BackendAddress>), "srv");
        srv: Option<Scalar<SrvName>> => optional(Text(any::<SrvName>)), omit_if "Option::is_none";
        weight: u32 = 1 => optional(Int(0, 65_535));
        backup: bool => optional(Bool);
        max_connections: Option<u32> => guard(COUNT, "this backend has no limit of its own");
        check_port: Option<u16> => optional(PORT), omit_if "Option::is_none";
        server_name: Option<ServerName> => optional(Text(tls_name));
        tls: Option<BackendTls> => guard(
            Section(BackendTls::KEYS),
            "this backend uses the rule's `backend_tls` setting",
        );
        #[serde(skip)]
        _zone as "zone": Reserved => later();
    }
}

impl Backend {
    /// The value of `address` or `srv`, or `None` if it was rejected.
    pub(in crate::config) fn endpoint(&self) -> Option<&Endpoint> {
        let address = self.address.as_ref().map(|address| &address.0.endpoint);
        address.or(self.srv.as_ref().map(|name| &name.0.0))
    }
}

section! {
    struct Outlier {
        failures: u32 = OutlierPlan::default().failures => optional(COUNT_OR_NONE);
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
    /// `100`, or `{ limit: 100 }`.
    struct BackendConnectionLimit {
        limit: Option<u32> => required(COUNT);
        scope: Option<Scope> => SCOPE;
        adaptive: bool => guard(Bool, "the limit is fixed"), omit_if "is_false";
    }
}

section! {
    /// The queue of a backend connection limit or of a route's request limit.
    struct BackendQueue {
        size: u32 => optional(COUNT_OR_NONE);
        timeout: Scalar<Duration> = seconds(1) => optional(TIMEOUT);
    }
}
