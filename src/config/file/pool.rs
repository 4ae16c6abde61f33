//! Backend and pool settings.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BackendTls, Items, Scalar, Scope, ServerName, is_false, seconds};
use crate::base::Ratio;
use crate::config::scalars::{BackendAddress, Statuses};
use crate::health::{BreakerPlan, CheckPlan, OutlierPlan};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::config) enum Balance {
    WeightedRoundRobin,
    LeastConnections,
    PowerOfTwo,
    ConsistentHash,
    Random,
    PeakEwma,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Backend {
    /// `None` if the value was rejected.
    pub(in crate::config) address: Option<Scalar<BackendAddress>>,
    pub(in crate::config) weight: u32,
    pub(in crate::config) backup: bool,
    pub(in crate::config) max_connections: Option<u32>,
    pub(in crate::config) server_name: Option<ServerName>,
    pub(in crate::config) tls: Option<BackendTls>,
}

impl Default for Backend {
    fn default() -> Self {
        Backend {
            address: None,
            weight: 1,
            backup: false,
            max_connections: None,
            server_name: None,
            tls: None,
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct HealthCheck {
    #[serde(rename = "type")]
    pub(in crate::config) kind: CheckType,
    pub(in crate::config) interval: Scalar<Duration>,
    pub(in crate::config) timeout: Scalar<Duration>,
    pub(in crate::config) rise: u32,
    pub(in crate::config) fall: u32,
    pub(in crate::config) port: Option<u16>,
    pub(in crate::config) path: Option<String>,
    pub(in crate::config) host: Option<String>,
    pub(in crate::config) expect_status: Option<Items<Scalar<Statuses>>>,
    pub(in crate::config) expect_body: Option<String>,
    // Omitted at their defaults, so that the digest matches released versions that lack these keys.
    #[serde(skip_serializing_if = "OnDown::is_default")]
    pub(in crate::config) on_down: OnDown,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) send: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) expect: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) password: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) database: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::config) service: Option<String>,
}

impl Default for HealthCheck {
    fn default() -> Self {
        let plan = CheckPlan::default();
        HealthCheck {
            kind: CheckType::Tcp,
            interval: Scalar(plan.interval),
            timeout: Scalar(plan.timeout),
            rise: plan.rise,
            fall: plan.fall,
            port: None,
            path: None,
            host: None,
            expect_status: None,
            expect_body: None,
            on_down: OnDown::Keep,
            send: None,
            expect: None,
            user: None,
            password: None,
            database: None,
            service: None,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum OnDown {
    #[default]
    Keep,
    Reset,
}

impl OnDown {
    fn is_default(&self) -> bool {
        *self == OnDown::default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::config) enum CheckType {
    Tcp,
    Http,
    Grpc,
    Mysql,
    Postgresql,
    Redis,
    None,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Outlier {
    pub(in crate::config) failures: u32,
    pub(in crate::config) eject_for: Scalar<Duration>,
    pub(in crate::config) max_ejected: Scalar<Ratio>,
}

impl Default for Outlier {
    fn default() -> Self {
        let OutlierPlan { failures, eject_for, max_ejected } = OutlierPlan::default();
        Outlier { failures, eject_for: Scalar(eject_for), max_ejected: Scalar(max_ejected) }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct CircuitBreaker {
    pub(in crate::config) failures: u32,
    pub(in crate::config) open_for: Scalar<Duration>,
    pub(in crate::config) max_requests: Option<u32>,
    pub(in crate::config) error_rate: Option<Scalar<Ratio>>,
    pub(in crate::config) min_requests: u32,
    pub(in crate::config) max_latency: Option<Scalar<Duration>>,
}

impl Default for CircuitBreaker {
    fn default() -> Self {
        let plan = BreakerPlan::default();
        CircuitBreaker {
            failures: plan.failures,
            open_for: Scalar(plan.open_for),
            max_requests: None,
            error_rate: None,
            min_requests: plan.min_requests,
            max_latency: None,
        }
    }
}

/// `100`, or `{ limit: 100 }`.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(in crate::config) struct BackendConnectionLimit {
    #[serde(default)]
    pub(in crate::config) limit: Option<u32>,
    #[serde(default)]
    pub(in crate::config) scope: Option<Scope>,
    // Omitted at its default, so that the digest matches released versions.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(in crate::config) adaptive: bool,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct BackendQueue {
    pub(in crate::config) size: u32,
    pub(in crate::config) timeout: Scalar<Duration>,
}

impl Default for BackendQueue {
    fn default() -> Self {
        BackendQueue { size: 0, timeout: seconds(1) }
    }
}
