//! DNS resolution that follows the system configuration without using libc. A static binary cannot
//! rely on `getaddrinfo`, which would also block a thread.
//!
//! ```text
//! /etc/hosts       -> hosts        checked first; a match skips DNS
//! /etc/resolv.conf -> settings     name servers, search domains, ndots
//!                     search       selects the next name to try after a failure
//!                     name_servers queries servers in order, A and AAAA concurrently
//!                     answer       combines both answers: found, not found or failed
//!                     srv          queries SRV records over TCP
//! interfaces       -> families     drops addresses that this host cannot reach
//! ```
//!
//! Both files are read on every lookup. They are small, and container runtimes, DHCP clients and
//! VPNs rewrite them.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use parking_lot::Mutex;

use self::answer::{DnsAnswer, LookupResult, combine_answers, join_queries, sort_and_dedup};
pub use self::endpoint::resolve_endpoint;
pub use self::families::Family;
use self::families::HostConnectivity;
use self::hosts::HostsIndex;
pub use self::interfaces::{InterfaceAddress, addresses as interface_addresses, list_interfaces};
use self::name_servers::NameServers;
use self::search::{QueryFailure, Search, is_container_name};
use self::settings::Settings;
pub use self::srv::{SrvAnswer, SrvError, SrvRecord};
use tidegate_base::common::{Host, time};

const LOG_TARGET: &str = "tidegate::net::resolver";

mod answer;
mod client;
mod connected_socket;
mod endpoint;
mod families;
mod hosts;
mod interfaces;
mod lame;
mod name_servers;
mod search;
mod settings;
mod srv;

/// TTL of a result from `/etc/hosts`.
const HOSTS_TTL: Duration = Duration::from_secs(30);
/// Minimum TTL, so that a TTL of zero does not cause a busy loop.
const MIN_TTL: Duration = Duration::from_secs(1);
/// Maximum time for which addresses are cached. Docker's name server, for example, returns a TTL of
/// 600 s for containers that can be replaced at any moment.
const MAX_POSITIVE_TTL: Duration = Duration::from_secs(60);
/// Maximum TTL of a negative answer. It is short because names appear as containers start.
const MAX_NEGATIVE_TTL: Duration = Duration::from_secs(2);

/// Whether a lookup may use cached responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheUse {
    /// A response is reused within its TTL.
    Allow,
    /// The name servers are queried, because the cached addresses have failed.
    Bypass,
}

/// A lookup that found no address.
#[derive(Debug)]
pub struct LookupFailure {
    /// The cause.
    pub error: ResolveError,
    /// The name servers deny that the name has an address, as opposed to failing.
    pub is_denied: bool,
    /// The port of Docker's name server is closed, so its daemon is not running.
    pub is_docker_down: bool,
}

impl From<ResolveError> for LookupFailure {
    fn from(error: ResolveError) -> Self {
        LookupFailure { error, is_denied: false, is_docker_down: false }
    }
}

/// Resolves the names of backends and peers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resolver {
    hosts: Arc<PathBuf>,
    hosts_index: Arc<Mutex<HostsIndex>>,
    servers: Arc<ServerSource>,
    families: fn() -> HostConnectivity,
}

/// Where the name servers come from.
#[derive(Debug)]
enum ServerSource {
    Fixed(Arc<NameServers>),
    ResolvConf {
        path: PathBuf,
        /// Lines generated from environment variables, which override the file.
        environment: String,
        port: u16,
        /// The last content read from the file, and the servers built from it.
        current: Mutex<Option<(Vec<u8>, Arc<NameServers>)>>,
    },
}

/// The addresses of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The A and AAAA addresses that this host can reach. Sorted with IPv4 first, deduplicated and
    /// never empty.
    pub addresses: Vec<IpAddr>,
    /// The TTL, which is at least one second.
    pub valid_for: Duration,
    /// The address family whose lookup failed, if any. Keep using its earlier addresses; see
    /// [`Resolved::with_known`].
    pub unanswered: Option<Family>,
    /// DNS has resolved the name in the way that Docker and Podman resolve container names.
    pub is_container: bool,
}

impl Resolved {
    /// Returns the new addresses plus the `known` addresses of a family whose lookup failed.
    pub fn with_known(&self, known: &[IpAddr]) -> Vec<IpAddr> {
        let retained = known.iter().filter(|ip| Some(Family::of(**ip)) == self.unanswered);
        sort_and_dedup(self.addresses.iter().chain(retained).copied().collect())
    }
}

/// A name resolution error.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ResolveError {
    /// The name does not exist, or has no A or AAAA record.
    #[error("the name `{0}` has no address")]
    NoAddress(Arc<str>),
    /// The name is not in `/etc/hosts`, no name server is configured, and none responds on
    /// localhost.
    #[error(
        "cannot resolve `{0}`: it is not in /etc/hosts and /etc/resolv.conf lists no name server"
    )]
    NoServer(Arc<str>),
    /// All name servers failed, or returned only addresses that this host cannot reach.
    #[error("cannot resolve `{name}`: {error}")]
    Failed {
        /// The name that was looked up.
        name: Arc<str>,
        /// The cause.
        error: String,
    },
    /// The name server configuration cannot be used.
    #[error("cannot use the name servers in /etc/resolv.conf: {0}")]
    Setup(String),
}

impl Resolver {
    /// Creates a resolver that uses `/etc/hosts` and then the name servers in `/etc/resolv.conf`.
    /// If none is listed, it logs this and queries localhost, as resolv.conf(5) specifies.
    ///
    /// # Errors
    /// [`ResolveError::Setup`] if the name server configuration is unusable.
    pub fn from_system() -> Result<Resolver, ResolveError> {
        let lines =
            [("LOCALDOMAIN", "search"), ("RES_OPTIONS", "options")].map(|(name, keyword)| {
                env::var(name).map(|value| format!("\n{keyword} {value}")).unwrap_or_default()
            });
        let (resolv_conf, hosts) = ("/etc/resolv.conf".into(), "/etc/hosts".into());
        let resolver = Resolver::from_files(resolv_conf, hosts, lines.concat(), 53);
        resolver.name_servers()?;
        Ok(resolver)
    }

    /// Creates a resolver from the `resolv.conf` at `path` and the `hosts` file. `environment`
    /// contains extra `resolv.conf` lines, and `port` is the port of all name servers.
    fn from_files(path: PathBuf, hosts: PathBuf, environment: String, port: u16) -> Resolver {
        let current = Mutex::default();
        Resolver {
            hosts: Arc::new(hosts),
            hosts_index: Arc::default(),
            servers: Arc::new(ServerSource::ResolvConf { path, environment, port, current }),
            families: HostConnectivity::detect,
        }
    }

    /// Creates a resolver for tests that queries only `addr`, with no cache and no `/etc/hosts`.
    pub fn with_nameserver(addr: SocketAddr) -> Resolver {
        let settings = Settings {
            servers: vec![addr],
            no_server_configured: false,
            timeout: Duration::from_secs(1),
            ..Settings::parse(b"search .", None, addr.port())
        };
        let servers =
            NameServers::new(settings, false).expect("a fixed name server needs no system files");
        Resolver {
            hosts: Arc::new(PathBuf::new()),
            hosts_index: Arc::default(),
            servers: Arc::new(ServerSource::Fixed(Arc::new(servers))),
            families: || HostConnectivity::ALL,
        }
    }

    /// Resolves `host`. An IP address resolves to itself. Requires a Tokio runtime.
    ///
    /// # Errors
    /// The name does not exist or the lookup failed; [`ResolveError`] distinguishes the two.
    pub async fn resolve(&self, host: &Host) -> Result<Resolved, ResolveError> {
        self.lookup(host, CacheUse::Allow).await.map_err(|failure| failure.error)
    }

    /// Like [`Resolver::resolve`], with control over the cache and more detail about a failure.
    pub async fn lookup(
        &self,
        host: &Host,
        cache_use: CacheUse,
    ) -> Result<Resolved, LookupFailure> {
        let name = match host {
            Host::Ip(ip) => {
                let (addresses, valid_for) = (vec![*ip], Duration::MAX);
                return Ok(Resolved {
                    addresses,
                    valid_for,
                    unanswered: None,
                    is_container: false,
                });
            }
            Host::Name(name) => name,
        };
        let lookup_error = |error: String| ResolveError::Failed { name: Arc::clone(name), error };
        let families = (self.families)();
        let text = read_optional_file(&self.hosts).map_err(lookup_error)?;
        let mut hosts_addresses = self.hosts_index.lock().find(&text, name);
        hosts_addresses.retain(|ip| families.can_reach(*ip));
        if !hosts_addresses.is_empty() {
            let (addresses, valid_for) = (sort_and_dedup(hosts_addresses), HOSTS_TTL);
            return Ok(Resolved { addresses, valid_for, unanswered: None, is_container: false });
        }
        let servers = self.name_servers()?;
        let (mut any_unreachable, mut is_denied) = (false, true);
        let mut search = Search::new(&servers.settings, name);
        while let Some(candidate) = search.next_name() {
            if cache_use == CacheUse::Bypass {
                servers.forget_addresses(&candidate);
            }
            let is_container = is_container_name(name, &candidate);
            let (v4, v6) = Box::pin(join_queries(
                servers.query(&candidate, Family::V4, families),
                servers.query(&candidate, Family::V6, families),
                is_container,
            ))
            .await;
            is_denied &= ![&v4, &v6].contains(&&DnsAnswer::FallbackNxDomain);
            match combine_answers(v4, v6, time::now()) {
                LookupResult::Found(resolved) => {
                    return Ok(Resolved { is_container, ..resolved });
                }
                LookupResult::NotFound { unreachable } => any_unreachable |= unreachable,
                LookupResult::Failed(failure) => search.record_failure(&candidate, failure),
            }
        }
        if let Some(QueryFailure { message, is_docker_down, .. }) = search.into_failure() {
            let error = if servers.settings.no_server_configured {
                ResolveError::NoServer(Arc::clone(name))
            } else {
                lookup_error(message)
            };
            return Err(LookupFailure { error, is_denied: false, is_docker_down });
        }
        if any_unreachable {
            let error = "its addresses are all in an IP family (IPv4 or IPv6) that this host lacks";
            return Err(lookup_error(error.to_owned()).into());
        }
        Err(LookupFailure { is_denied, ..ResolveError::NoAddress(Arc::clone(name)).into() })
    }

    /// Whether `/etc/hosts` lists `name`.
    pub fn is_in_hosts_file(&self, name: &str) -> bool {
        let text = read_optional_file(&self.hosts).unwrap_or_default();
        !self.hosts_index.lock().find(&text, name).is_empty()
    }

    /// Returns the target of the CNAME record of exactly this name, if it has one.
    #[cfg(feature = "node")]
    pub async fn alias_target(
        &self,
        name: &hickory_resolver::proto::rr::Name,
    ) -> Result<Option<hickory_resolver::proto::rr::Name>, String> {
        let servers = self.name_servers().map_err(|error| error.to_string())?;
        servers.alias_target(name).await
    }

    /// Looks up the SRV records of `name`, without a cache. `owner` is the [`SrvAnswer::owner`] of the
    /// last successful lookup, if it is known.
    pub async fn resolve_srv(
        &self,
        name: &str,
        owner: Option<&str>,
    ) -> Result<SrvAnswer, SrvError> {
        let servers = self.name_servers().map_err(|error| SrvError::failed(error.to_string()))?;
        let families = (self.families)();
        let no_ipv6 = servers.settings.no_ipv6;
        let is_usable = move |ip: IpAddr| families.can_reach(ip) && !(no_ipv6 && ip.is_ipv6());
        srv::lookup(&servers.settings, name, owner, is_usable).await
    }

    /// Returns the name servers, rebuilding them if the configuration file has changed.
    fn name_servers(&self) -> Result<Arc<NameServers>, ResolveError> {
        let (path, environment, port, current) = match &*self.servers {
            ServerSource::Fixed(servers) => return Ok(Arc::clone(servers)),
            ServerSource::ResolvConf { path, environment, port, current } => {
                (path, environment, *port, current)
            }
        };
        let mut current = current.lock();
        let text = match (read_optional_file(path), &*current) {
            (Ok(text), Some((cached_text, servers))) if text == *cached_text => {
                return Ok(Arc::clone(servers));
            }
            (Ok(text), _) => text,
            // Keep the current servers after a read error, such as running out of file descriptors.
            (Err(_), Some((_, servers))) => return Ok(Arc::clone(servers)),
            (Err(error), None) => return Err(ResolveError::Setup(error)),
        };
        let local_domain = resolv_conf::Config::new().get_system_domain();
        let settings =
            Settings::parse(&[&text, environment.as_bytes()].concat(), local_domain, port);
        if settings.no_server_configured {
            tracing::info!(target: LOG_TARGET, "no name server in /etc/resolv.conf; using /etc/hosts and localhost");
        } else if current.is_some() {
            tracing::info!(target: LOG_TARGET, servers = ?settings.servers, "/etc/resolv.conf has changed");
        }
        let servers = Arc::new(NameServers::new(settings, true)?);
        *current = Some((text, Arc::clone(&servers)));
        Ok(servers)
    }
}

/// Reads a file, treating it as empty if it is missing or access is denied. Other errors are
/// returned, because they do not imply anything about the content.
fn read_optional_file(path: &Path) -> Result<Vec<u8>, String> {
    match fs::read(path) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests;
