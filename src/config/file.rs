//! The deserialized configuration file: one type per section, with the default of each key. This is
//! the only module that uses `serde_yaml`.
//!
//! A `rate_limit:`, `bandwidth_limit:`, `tls:`, `backend_tls:` or `cluster:` section that is
//! present is enabled unless it sets `enabled: false`.

mod auth;
mod compression;
mod http;
mod limits;
mod pool;
mod rule;
mod sticky;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::scalars::{ConfigScalar, Size, Timestamp};
use super::url::Url;
use crate::base::Endpoint;
use crate::health::ALL_BELOW;
use crate::proxy::http_plan::HttpOptions;

pub(super) use auth::*;
pub(super) use compression::*;
pub(super) use http::*;
pub(super) use limits::*;
pub(super) use pool::*;
pub(super) use rule::*;
/// The output types of the schema check.
pub(super) use serde_yaml::{Mapping, Number, Value as Yaml};
pub(super) use sticky::*;
pub(super) use tls::*;

/// A value that is written as text.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Scalar<T>(pub(super) T);

impl<'de, T: ConfigScalar> Deserialize<'de> for Scalar<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        T::read(&text).map(Scalar).map_err(|problem| serde::de::Error::custom(problem.message))
    }
}

impl<T: ConfigScalar> Serialize for Scalar<T> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&self.0.canonical())
    }
}

/// Whether YAML always parses `text` as a string when it is unquoted.
pub(super) fn is_plain_text(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte))
        && text.starts_with(|first: char| first != '-')
        && serde_yaml::from_str::<Yaml>(text).is_ok_and(|read| read == text)
}

/// A list in which rejected items are `None`, so that the others keep their index.
pub(super) type Items<T> = Vec<Option<T>>;

/// The items that were not rejected.
pub(super) fn values<T: Clone>(items: &Items<Scalar<T>>) -> Vec<T> {
    items.iter().flatten().map(|item| item.0.clone()).collect()
}

/// Serializes one item as itself and no items as null, for compatibility with versions in which the
/// key took a single value.
fn single_or_list<T: Serialize, S: Serializer>(items: &Items<T>, to: S) -> Result<S::Ok, S::Error> {
    let written: Vec<&T> = items.iter().flatten().collect();
    match &*written {
        [] => to.serialize_none(),
        [one] => one.serialize(to),
        many => many.serialize(to),
    }
}

const fn seconds(seconds: u64) -> Scalar<Duration> {
    Scalar(Duration::from_secs(seconds))
}

/// The whole file.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct File {
    pub(super) workers: Option<u64>,
    pub(super) shutdown_timeout: Scalar<Duration>,
    pub(super) drain_delay: Scalar<Duration>,
    pub(super) log: Log,
    pub(super) access_log: Option<AccessLog>,
    pub(super) admin: Admin,
    pub(super) trusted_proxies: Items<Scalar<IpNet>>,
    pub(super) tcp: Tcp,
    pub(super) rules: Items<Rule>,
    pub(super) cluster: Option<Cluster>,
    /// The same values as they were written, without defaults, for checks that apply to every key.
    #[serde(skip)]
    pub(super) written: Yaml,
}

impl Default for File {
    fn default() -> Self {
        File {
            workers: None,
            shutdown_timeout: seconds(30),
            drain_delay: seconds(0),
            log: Log::default(),
            access_log: None,
            admin: Admin::default(),
            trusted_proxies: Vec::new(),
            tcp: Tcp::default(),
            rules: Vec::new(),
            cluster: None,
            written: Yaml::Null,
        }
    }
}

impl File {
    /// Deserializes the output of the schema check. An error means that the schema and these types
    /// disagree.
    pub(super) fn take(checked: Yaml) -> Result<File, String> {
        let file = File::deserialize(&checked).map_err(|error| error.to_string())?;
        Ok(File { written: checked, ..file.without_disabled() })
    }

    /// A copy of the settings outside the rules.
    pub(super) fn without_rules(&self) -> File {
        File { rules: Vec::new(), written: Yaml::Null, ..self.clone() }
    }

    /// Round-trips `checked` through the file types to fill in defaults.
    pub(super) fn fill(checked: Yaml) -> Result<Yaml, String> {
        let file = serde_yaml::from_value::<File>(checked).map_err(|error| error.to_string())?;
        serde_yaml::to_value(&file).map_err(|error| error.to_string())
    }

    /// The defaults for an HTTP rule without `http:`.
    pub(super) fn http_defaults() -> Option<Yaml> {
        serde_yaml::to_value(Http::from(HttpOptions::default())).ok()
    }

    /// Removes disabled sections, which are treated as absent.
    fn without_disabled(mut self) -> File {
        self.cluster = self.cluster.filter(|cluster| cluster.enabled);
        for rule in self.rules.iter_mut().flatten() {
            settle_limits(&mut rule.rate_limit);
            rule.bandwidth_limit = rule.bandwidth_limit.take().filter(|limit| limit.enabled);
            rule.tls = rule.tls.take().filter(|tls| tls.enabled);
            rule.backend_tls = rule.backend_tls.take().filter(|tls| tls.enabled);
            let by_tls = rule.backend_tls.is_some();
            tls_of_backends(rule.backends.iter_mut().flatten(), by_tls);
            rule.auth = rule.auth.take().filter(|auth| auth.enabled);
            rule.compression = rule.compression.take().filter(|compression| compression.enabled);
            for route in rule.routes.iter_mut().flatten() {
                settle_limits(&mut route.rate_limit);
                // A disabled `auth` is kept if it overrides the rule's `auth`.
                route.auth = match route.auth.take() {
                    Some(auth) if !auth.enabled => rule.auth.as_ref().map(|_| Auth::off()),
                    own => own,
                };
                route.compression = match route.compression.take() {
                    Some(own) if !own.enabled => {
                        rule.compression.as_ref().map(|_| Compression::off())
                    }
                    own => own,
                };
                route.bandwidth_limit = route.bandwidth_limit.take().filter(|limit| limit.enabled);
                route.backend_tls = enabled_tls(route.backend_tls.take(), by_tls);
                let by_tls = route.backend_tls.as_ref().map_or(by_tls, |tls| tls.enabled);
                let groups = route.groups.iter_mut().flatten().flatten();
                let all = route.backends.iter_mut().chain(groups.flat_map(|g| &mut g.backends));
                tls_of_backends(all.flatten(), by_tls);
            }
        }
        self
    }
}

/// Removes disabled limits and normalizes the others.
fn settle_limits(limits: &mut Items<RateLimit>) {
    for limit in limits {
        *limit = limit.take().filter(|limit| limit.enabled && limit.kind != Some(LimitKind::None));
        limit.iter_mut().for_each(RateLimit::settle);
    }
}

fn tls_of_backends<'a>(backends: impl Iterator<Item = &'a mut Option<Backend>>, by_tls: bool) {
    for backend in backends.flatten() {
        let https = backend.address.as_ref().is_some_and(|address| address.0.tls == Some(true));
        if https && !by_tls && backend.tls.is_none() {
            backend.tls = Some(BackendTls::default());
        }
        backend.tls = enabled_tls(backend.tls.take(), by_tls);
    }
}

/// Removes a disabled `own`, unless it overrides TLS that would otherwise apply (`by_tls`).
fn enabled_tls(own: Option<BackendTls>, by_tls: bool) -> Option<BackendTls> {
    match own {
        Some(tls) if tls.enabled => Some(tls),
        Some(_) if by_tls => Some(BackendTls::off()),
        _ => None,
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Log {
    pub(super) level: String,
    pub(super) format: LogFormat,
}

impl Default for Log {
    fn default() -> Self {
        Log { level: "info".to_owned(), format: LogFormat::Text }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AccessLog {
    /// `stdout`, `off` or a path.
    pub(super) output: Option<String>,
    pub(super) format: AccessLogFormat,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum AccessLogFormat {
    #[default]
    Json,
    Text,
    Combined,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Admin {
    pub(super) listen: Scalar<SocketAddr>,
    pub(super) token_file: Option<PathBuf>,
    pub(super) health_endpoint: Option<Scalar<SocketAddr>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) tls: Option<AdminTls>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) trusted_origins: Items<Scalar<Url>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AdminTls {
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
}

impl Default for Admin {
    fn default() -> Self {
        Admin {
            listen: Scalar(SocketAddr::from(([127, 0, 0, 1], 9900))),
            token_file: None,
            health_endpoint: None,
            tls: None,
            trusted_origins: Vec::new(),
        }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Tcp {
    pub(super) nodelay: bool,
    pub(super) keepalive: Keepalive,
    pub(super) backlog: u32,
    pub(super) max_handshakes: u32,
}

impl Default for Tcp {
    fn default() -> Self {
        Tcp { nodelay: true, keepalive: Keepalive::default(), backlog: 4096, max_handshakes: 1024 }
    }
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Keepalive {
    pub(super) idle: Scalar<Duration>,
    pub(super) interval: Scalar<Duration>,
    pub(super) count: u32,
}

impl Default for Keepalive {
    fn default() -> Self {
        Keepalive { idle: seconds(60), interval: seconds(10), count: 6 }
    }
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Profile {
    Lan,
    Wan,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Cluster {
    pub(super) enabled: bool,
    pub(super) bind_addr: Scalar<SocketAddr>,
    pub(super) sync_addr: Option<Scalar<SocketAddr>>,
    pub(super) peers: Items<Scalar<Endpoint>>,
    pub(super) node_name: Option<String>,
    pub(super) advertise_addr: Option<Scalar<SocketAddr>>,
    pub(super) label: String,
    pub(super) profile: Profile,
    pub(super) traffic_cap: Scalar<Size>,
    pub(super) keys_file: Option<PathBuf>,
    pub(super) insecure: bool,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) probe_all_below: u64,
    pub(super) accept_plaintext_until: Option<Scalar<Timestamp>>,
}

impl Default for Cluster {
    fn default() -> Self {
        Cluster {
            enabled: true,
            bind_addr: Scalar(SocketAddr::from(([0, 0, 0, 0], 9090))),
            sync_addr: None,
            peers: Vec::new(),
            node_name: None,
            advertise_addr: None,
            label: "default".to_owned(),
            profile: Profile::Lan,
            traffic_cap: Scalar(Size(3 << 20)),
            keys_file: None,
            insecure: false,
            state_dir: None,
            probe_all_below: ALL_BELOW as u64,
            accept_plaintext_until: None,
        }
    }
}
