//! The `health_check:` section.

use std::collections::BTreeMap;

use tidegate_base::health::CheckPlan;

use super::*;
use crate::scalars::Statuses;
use crate::schema::parsers::{
    account_name, escaped, grpc_service, header_name, header_value, host, interval, method,
    non_empty, query_name, request_path,
};

const MAX_DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

section! {
    struct HealthCheck {
        kind as "type": CheckType = CheckType::Tcp => optional(CheckType::KIND);
        role: Option<CheckRole> => guard(
            CheckRole::KIND,
            "primaries and replicas receive the same traffic",
        ), omit_if "Option::is_none";
        allow_multiple_primaries: Option<bool> => optional(Bool), omit_if "Option::is_none";
        interval: Scalar<Duration> = Scalar(CheckPlan::default().interval)
            => optional(Text(interval));
        fast_interval: Option<Scalar<Duration>>
            => optional(Text(interval)), omit_if "Option::is_none";
        timeout: OrAuto<Scalar<Duration>> => optional(Kind::OrAuto(&TIMEOUT));
        rise: u32 = CheckPlan::default().rise => optional(Int(1, 1000));
        fall: u32 = CheckPlan::default().fall => optional(Int(1, 1000));
        port: Option<u16> => optional(PORT);
        path: Option<String> => optional(Text(request_path));
        host: Option<String> => optional(Text(host));
        method: Option<String> => optional(Text(method)), omit_if "Option::is_none";
        headers: BTreeMap<String, String>
            => optional(Kind::Pairs(header_name, header_value)), omit_if "BTreeMap::is_empty";
        expect_status: Option<Items<Scalar<Statuses>>>
            => optional(OneOrMore(&Text(any::<Statuses>)));
        expect_body: Option<String> => optional(NON_EMPTY);
        on_down: OnDown = OnDown::Keep => optional(OnDown::KIND), omit_if "OnDown::is_keep";
        switch_timeout: Option<Scalar<Duration>> => optional(DURATION), omit_if "Option::is_none";
        send: Option<String> => optional(Verbatim(escaped)), omit_if "Option::is_none";
        expect: Option<String> => optional(Verbatim(escaped)), omit_if "Option::is_none";
        user: Option<String> => optional(Verbatim(account_name)), omit_if "Option::is_none";
        password: Option<String> => optional(Kind::Secret(non_empty)), omit_if "Option::is_none";
        database: Option<String> => optional(Verbatim(account_name)), omit_if "Option::is_none";
        service: Option<String> => optional(Text(grpc_service)), omit_if "Option::is_none";
        name: Option<String> => optional(Text(query_name)), omit_if "Option::is_none";
        tls: Option<BackendTls> => guard(
            Shorthand(BackendTls::KEYS),
            "checks use TLS only if client traffic to the same port does",
        ), omit_if "Option::is_none";
    }
}

impl HealthCheck {
    /// The timeout that `auto` selects, for the types that do not use the general default. An HTTP or
    /// gRPC endpoint often queries a database, and a slow database must not empty the pool, so these
    /// checks may take their interval within bounds.
    pub(crate) fn derived_timeout(&self) -> Option<Duration> {
        match self.kind {
            CheckType::Http | CheckType::Grpc => {
                Some(self.interval.0.clamp(CheckPlan::default().timeout, MAX_DEFAULT_TIMEOUT))
            }
            // The REST API is slow on a busy host. A new lock holder does not wait for `fall`.
            CheckType::Patroni => Some(MAX_DEFAULT_TIMEOUT),
            _ => None,
        }
    }
}

keywords! {
    enum CheckType {
        Tcp = "tcp",
        Http = "http",
        Grpc = "grpc",
        Mysql = "mysql",
        Postgresql = "postgresql",
        Redis = "redis",
        Patroni = "patroni",
        Dns = "dns",
        Udp = "udp",
        None = "none",
    }
    aliases { "mariadb" => "mysql", "postgres" => "postgresql", "pgsql" => "postgresql" }
    mistakes {
        "https" => "write `type: http`, and set `health_check.tls`",
        "grpcs" => "write `type: grpc`, and set `health_check.tls`",
        "rediss" => "write `type: redis`, and set `health_check.tls`",
        "galera" => "write `type: mysql`, and set `health_check.role`",
        "ssl" => "write `type: tcp`, and set `health_check.tls`",
        "tls" => "write `type: tcp`, and set `health_check.tls`",
    }
}

keywords! {
    enum CheckRole { Primary = "primary", Replica = "replica", PreferReplica = "prefer_replica" }
    aliases { "master" => "primary", "leader" => "primary", "slave" => "replica" }
}

keywords! { enum OnDown { Keep = "keep", Reset = "reset" } }

impl OnDown {
    fn is_keep(&self) -> bool {
        *self == OnDown::Keep
    }
}
