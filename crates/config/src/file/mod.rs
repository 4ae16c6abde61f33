//! The sections of the configuration file. Each key is declared once, with its type, default and
//! schema entry; `file/macros.rs` describes the syntax. This is the only module that uses
//! `serde_yaml`.
//!
//! A `rate_limit:`, `bandwidth_limit:`, `tls:`, `backend_tls:` or `cluster:` section that is
//! present is enabled unless it sets `enabled: false`.

#[macro_use]
mod macros;

mod acme;
mod admin;
mod authorization;
mod cluster;
mod discovery;
mod floating_ips;
mod geoip;
mod health_check;
mod http;
mod limits;
mod logging;
mod long_list;
mod networks;
mod notify;
mod or_auto;
mod otlp;
mod pool;
mod proxy_protocol;
mod rule;
mod standby_defaults;
mod tcp;
mod tls;
mod udp;
mod upstream;

// The section files share these imports through `use super::*`.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

pub(crate) use admin::*;
pub(crate) use authorization::*;
pub(crate) use cluster::*;
pub(crate) use discovery::*;
pub(crate) use floating_ips::*;
pub(crate) use geoip::*;
pub(crate) use health_check::*;
pub(crate) use http::api_keys::*;
pub(crate) use http::auth::*;
pub(crate) use http::block::*;
pub(crate) use http::cache::*;
pub(crate) use http::compression::*;
pub(crate) use http::cors::*;
pub(crate) use http::headers::*;
pub(crate) use http::http3::*;
pub(crate) use http::jwt::*;
pub(crate) use http::mirror::*;
pub(crate) use http::oidc::*;
pub(crate) use http::retries::*;
pub(crate) use http::route::*;
pub(crate) use http::sticky::*;
pub(crate) use http::*;
use ipnet::IpNet;
pub(crate) use limits::auto_ban::*;
pub(crate) use limits::charge::*;
pub(crate) use limits::limit_key::*;
pub(crate) use limits::rate_limit::*;
pub(crate) use limits::*;
pub(crate) use logging::*;
pub(crate) use networks::*;
pub(crate) use notify::*;
pub(crate) use or_auto::*;
pub(crate) use otlp::*;
pub(crate) use pool::*;
pub(crate) use proxy_protocol::*;
pub(crate) use rule::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
/// The output types of the schema check.
pub(crate) use serde_yaml::{Mapping, Number, Value as Yaml};
pub(crate) use standby_defaults::*;
pub(crate) use tcp::*;
use tidegate_proxy::plan::http_plan::HttpOptions;
pub(crate) use tls::*;
pub(crate) use udp::*;
pub(crate) use upstream::*;

pub(crate) use self::acme::*;
use crate::scalars::max_memory::MaxMemory;
use crate::scalars::{ConfigScalar, Size, SrvName};
use crate::schema::Kind::{
    AnyOf, Bool, Int, List, OneOrMore, Section, Shorthand, Text, Verbatim, Words,
};
use crate::schema::parsers::any;
use crate::schema::*;

/// A value that is written as text.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Scalar<T>(pub(crate) T);

impl<'de, T: ConfigScalar> Deserialize<'de> for Scalar<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        T::read(&text).map(Scalar).map_err(|problem| serde::de::Error::custom(problem.message))
    }
}

impl<T: ConfigScalar> Serialize for Scalar<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0.canonical())
    }
}

/// Whether YAML always parses `text` as a string when it is unquoted.
pub(crate) fn is_plain_text(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte))
        && text.starts_with(|first: char| first != '-')
        && serde_yaml::from_str::<Yaml>(text).is_ok_and(|parsed| parsed == text)
}

/// Converts a section to JSON, which can represent every value of a configuration.
pub(crate) fn to_json(section: &impl Serialize) -> serde_json::Value {
    serde_json::to_value(section).unwrap_or_default()
}

/// Round-trips a section of a valid configuration through its type `T` to fill in defaults.
pub(crate) fn fill_defaults<T: DeserializeOwned + Serialize>(checked: &Yaml) -> Yaml {
    serde_yaml::to_value(T::deserialize(checked).ok()).unwrap_or_default()
}

/// A list in which rejected items are `None`, so that the others keep their index.
pub(crate) type Items<T> = Vec<Option<T>>;

/// The items that were not rejected.
pub(crate) fn values<T: Clone>(items: &Items<Scalar<T>>) -> Vec<T> {
    items.iter().flatten().map(|item| item.0.clone()).collect()
}

/// Serializes one item as itself and no items as null, for compatibility with versions in which the
/// key took a single value.
fn single_or_list<T: Serialize, S: Serializer>(
    items: &Items<T>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let items_present: Vec<&T> = items.iter().flatten().collect();
    match &*items_present {
        [] => serializer.serialize_none(),
        [item] => item.serialize(serializer),
        many => many.serialize(serializer),
    }
}

/// Wraps a number of seconds as a configuration value, for declaring defaults.
const fn seconds(seconds: u64) -> Scalar<Duration> {
    Scalar(Duration::from_secs(seconds))
}

section! {
    /// The whole file.
    struct File {
        workers: Option<u64> => optional(Int(1, 1024)).node_specific();
        shutdown_timeout: Scalar<Duration> = seconds(30) => optional(DURATION);
        drain_delay: Scalar<Duration> = seconds(0) => optional(DURATION);
        upgrade_timeout: Scalar<Duration> = seconds(3600) => optional(DURATION).node_specific();
        max_memory: Scalar<MaxMemory> = Scalar(MaxMemory::Auto)
            => optional(Text(any::<MaxMemory>)).node_specific();
        state_dir: Option<PathBuf>
            => guard(PATH, "the node uses its default state directory").node_specific();
        drill: bool => optional(Bool).node_specific();
        log: Log => optional(Section(Log::KEYS)).node_specific();
        access_log: Option<AccessLog> => optional(Shorthand(AccessLog::KEYS)).node_specific();
        admin: Admin => optional(Section(Admin::KEYS)).node_specific();
        geoip: Option<GeoIpPaths>
            => optional(Section(GeoIpPaths::KEYS)).node_specific();
        networks: NetworkDefinitions
            => optional(NETWORK_DEFINITIONS);
        trusted_proxies: NetworkEntries => optional(NETWORKS);
        tcp: Tcp => optional(Section(Tcp::KEYS));
        #[serde(deserialize_with = "long_list::deserialize")]
        upstreams: Items<Upstream>
            => optional(List(&Section(Upstream::KEYS)));
        #[serde(deserialize_with = "long_list::deserialize")]
        rules: Items<Rule> => required(List(&Section(Rule::KEYS)));
        cluster: Option<Cluster> => optional(Section(Cluster::KEYS));
        floating_ips: Items<FloatingIp> => optional(List(&Shorthand(FloatingIp::KEYS)));
        discovery: Option<Discovery>
            => optional(Section(Discovery::KEYS)).node_specific();
        dns_hooks: DnsHooks => optional(DNS_HOOKS).node_specific();
        tracing: Option<Tracing>
            => optional(Section(Tracing::KEYS)).node_specific();
        notify: Items<Webhook>
            => optional(List(&Shorthand(Webhook::KEYS))).node_specific();
    }
}

impl File {
    /// Deserializes the output of the schema check. An error means that the schema and these types
    /// disagree.
    pub(crate) fn from_checked(checked: &Yaml) -> Result<File, String> {
        let file = File::deserialize(checked).map_err(|error| error.to_string())?;
        Ok(file.without_disabled().with_udp_defaults(checked).with_standby_defaults(checked))
    }

    /// The defaults for an HTTP rule without `http:`.
    pub(crate) fn http_defaults() -> Option<Yaml> {
        serde_yaml::to_value(Http::from(HttpOptions::default())).ok()
    }

    /// Removes disabled sections, which are treated as absent.
    fn without_disabled(mut self) -> File {
        self.cluster = self.cluster.filter(|cluster| cluster.enabled);
        for upstream in self.upstreams.iter_mut().flatten() {
            upstream.bandwidth_limit.take_if(|limit| !limit.enabled);
            upstream.backend_tls.take_if(|tls| !tls.enabled);
            normalize_backends(
                upstream.backends.iter_mut().flatten(),
                upstream.backend_tls.is_some(),
            );
        }
        for rule in self.rules.iter_mut().flatten() {
            normalize_rule(rule);
        }
        self
    }
}

/// Removes disabled limits and normalizes the others.
fn normalize_limits<'a>(limits: impl IntoIterator<Item = &'a mut Option<RateLimit>>) {
    for limit in limits {
        *limit = limit.take().filter(|limit| limit.enabled && limit.kind != Some(LimitKind::None));
        limit.iter_mut().for_each(RateLimit::normalize);
    }
}

/// Enables TLS for `https://` backends that do not inherit it, and normalizes disabled sections.
fn normalize_backends<'a>(
    backends: impl Iterator<Item = &'a mut Option<Backend>>,
    inherits_tls: bool,
) {
    for backend in backends.flatten() {
        backend.normalize_service();
        // `address: srv:NAME` and `srv: NAME` have the same digest.
        if backend.srv.is_none() {
            let address =
                backend.address.take_if(|address| address.0.endpoint.srv_name().is_some());
            backend.srv = address.map(|address| Scalar(SrvName(address.0.endpoint)));
        }
        let https = backend.address.as_ref().is_some_and(|address| address.0.tls == Some(true));
        if https && !inherits_tls && backend.tls.is_none() {
            backend.tls = Some(BackendTls::default());
        }
        backend.tls = enabled_tls(backend.tls.take(), inherits_tls);
    }
}

/// Removes the disabled sections of a rule and of its routes.
fn normalize_rule(rule: &mut Rule) {
    normalize_limits(&mut rule.rate_limit);
    normalize_limits(rule.shared_limits.values_mut());
    rule.bandwidth_limit.take_if(|limit| !limit.enabled);
    rule.tls.take_if(|tls| !tls.enabled);
    rule.backend_tls.take_if(|tls| !tls.enabled);
    let uses_tls = rule.backend_tls.is_some();
    normalize_backends(rule.backends.iter_mut().flatten(), uses_tls);
    rule.auth.take_if(|auth| !auth.enabled);
    rule.compression.take_if(|compression| !compression.enabled);
    rule.http3.take_if(|http3| !http3.enabled);
    Cors::remove_disabled(rule);
    Cache::remove_disabled(rule);
    Mirror::remove_disabled(rule);
    normalize_mirror(rule.mirror.as_deref_mut(), uses_tls);
    for route in rule.routes.iter_mut().flatten() {
        // A disabled section leaves a marker if the route would otherwise inherit the rule's.
        let disabled = route.auth.take_if(|auth| !auth.enabled);
        if disabled.is_some() && rule.auth.is_some() {
            route.auth = Some(Box::new(Auth::disabled()));
        }
        let disabled = route.compression.take_if(|compression| !compression.enabled);
        if disabled.is_some() && rule.compression.is_some() {
            route.compression = Some(Compression::disabled());
        }
        normalize_route(route, uses_tls);
    }
}

fn normalize_route(route: &mut Route, inherits_tls: bool) {
    normalize_limits(&mut route.rate_limit);
    route.bandwidth_limit.take_if(|limit| !limit.enabled);
    route.backend_tls = enabled_tls(route.backend_tls.take(), inherits_tls);
    let uses_tls = route.backend_tls.as_ref().map_or(inherits_tls, |tls| tls.enabled);
    normalize_backends(route.backends.iter_mut().flatten(), uses_tls);
    for group in route.groups.iter_mut().flatten().flatten() {
        normalize_backends(group.backends.iter_mut().flatten(), uses_tls);
    }
    normalize_mirror(route.mirror.as_deref_mut(), uses_tls);
    // A nested route keeps its other disabled sections, because they may override the parent's.
    for nested in route.routes.iter_mut().flatten() {
        if nested.auth.as_ref().is_some_and(|auth| !auth.enabled) {
            nested.auth = Some(Box::new(Auth::disabled()));
        }
        normalize_route(nested, uses_tls);
    }
}

/// Keeps a backend's disabled `tls`, because a mirror can also inherit TLS from an upstream.
fn normalize_mirror(mirror: Option<&mut Mirror>, inherits_tls: bool) {
    for backend in mirror.into_iter().flat_map(|mirror| &mut mirror.backends).flatten() {
        let has_section = backend.as_ref().is_some_and(|backend| backend.tls.is_some());
        normalize_backends(std::iter::once(backend), inherits_tls || has_section);
    }
}

/// Removes a disabled `section`, unless it overrides inherited TLS settings.
fn enabled_tls(section: Option<BackendTls>, inherits_tls: bool) -> Option<BackendTls> {
    match section {
        Some(tls) if tls.enabled => Some(tls),
        Some(_) if inherits_tls => Some(BackendTls::disabled()),
        _ => None,
    }
}
