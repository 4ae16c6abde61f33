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
        );
        allow_multiple_primaries: Option<bool> => optional(Bool);
        interval: Scalar<Duration> = Scalar(CheckPlan::default().interval)
            => optional(Text(interval));
        fast_interval: Option<Scalar<Duration>>
            => optional(Text(interval));
        timeout: OrAuto<Scalar<Duration>> => optional(Kind::OrAuto(&TIMEOUT));
        rise: u32 = CheckPlan::default().rise => optional(Int(1, 1000));
        fall: u32 = CheckPlan::default().fall => optional(Int(1, 1000));
        port: Option<u16> => optional(PORT);
        path: Option<String> => optional(Text(request_path));
        host: Option<String> => optional(Text(host));
        method: Option<String> => optional(Text(method));
        headers: BTreeMap<String, String>
            => optional(Kind::Pairs(header_name, header_value));
        expect_status: Option<Items<Scalar<Statuses>>>
            => optional(OneOrMore(&Text(any::<Statuses>)));
        expect_body: Option<String> => optional(NON_EMPTY);
        /// `None` is the default of a pool with standbys, which neither keyword describes.
        on_down: Option<OnDown> = Some(OnDown::Keep) => optional(OnDown::KIND);
        switch_timeout: Option<Scalar<Duration>> => optional(DURATION);
        send: Option<String> => optional(Verbatim(escaped));
        expect: Option<String> => optional(Verbatim(escaped));
        user: Option<String> => optional(Verbatim(account_name));
        password: Option<String> => optional(Kind::Secret(non_empty));
        database: Option<String> => optional(Verbatim(account_name));
        service: Option<String> => optional(Text(grpc_service));
        name: Option<String> => optional(Text(query_name));
        tls: Option<BackendTls> => guard(
            Shorthand(BackendTls::KEYS),
            "checks use TLS only if client traffic to the same port does",
        );
    }
}

impl HealthCheck {
    /// Replaces `timeout: auto` with its value, so that both spellings compare equal.
    pub(crate) fn resolve_timeout(&mut self) {
        if self.timeout.is_auto() {
            let timeout = self.derived_timeout().unwrap_or(CheckPlan::default().timeout);
            self.timeout = OrAuto::Value(Scalar(timeout));
        }
    }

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
