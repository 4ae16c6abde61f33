//! Names to addresses as the machine resolves them, but without the C library: a static binary cannot
//! rely on its `getaddrinfo`, which besides would block a thread.
//!
//! ```text
//! /etc/hosts       -> hosts        a name that stands there is asked for nowhere else
//! /etc/resolv.conf -> settings     whom to ask, and for which names: suffixes, ndots
//!                     name_servers one after the other, A and AAAA side by side
//!                     answer       both answers together: serves, none, or nobody knows
//! interfaces       -> families     what this host cannot reach is left out
//! ```
//!
//! Both files are read anew for every lookup: they are small, and container runtimes, DHCP and VPNs
//! rewrite them.

use std::env;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use self::answer::{Verdict, decide, sorted};
use self::families::Families;
pub use self::families::Family;
use self::name_servers::NameServers;
use self::settings::Settings;
use crate::base::{Host, time};

mod answer;
mod connected;
mod families;
mod hosts;
mod interfaces;
mod name_servers;
mod settings;

/// A name in `/etc/hosts` is looked up again after this long.
const HOSTS_VALID: Duration = Duration::from_secs(30);
/// Answers are good for at least this long, so that a TTL of zero causes no busy loop.
const LEAST_VALID: Duration = Duration::from_secs(1);
/// "No such name" is believed for at most this long: names appear while containers start.
const NEGATIVE_CACHE: Duration = Duration::from_secs(2);

/// Resolves names of backends and peers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Resolver {
    hosts: Arc<PathBuf>,
    servers: Arc<ServerSource>,
    families: fn() -> Families,
}

/// Where the name servers come from.
#[derive(Debug)]
enum ServerSource {
    Fixed(Arc<NameServers>),
    ResolvConf {
        path: PathBuf,
        /// Lines that the environment adds, which count more than those of the file.
        environment: String,
        port: u16,
        /// What was read last, and the servers that it names.
        current: Mutex<Option<(Vec<u8>, Arc<NameServers>)>>,
    },
}

/// The addresses of a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// All A and AAAA that this host can reach, IPv4 first, sorted, each once; never empty.
    pub addresses: Vec<IpAddr>,
    /// When to ask again (the TTL), at least a second.
    pub valid_for: Duration,
    /// No name server could say which addresses of this family the name has. Those that it had still
    /// hold: see [`Resolved::with_known`].
    pub unanswered: Option<Family>,
}

impl Resolved {
    /// The addresses that the name has now, given those that it had before.
    pub fn with_known(&self, known: &[IpAddr]) -> Vec<IpAddr> {
        let kept = known.iter().filter(|ip| Some(Family::of(**ip)) == self.unanswered);
        sorted(self.addresses.iter().chain(kept).copied().collect())
    }
}

/// Why a name has no addresses.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ResolveError {
    /// The name does not exist, or has neither A nor AAAA.
    #[error("the name `{0}` has no address")]
    NoAddress(Arc<str>),
    /// No name server is configured, none answers on this machine, and `/etc/hosts` does not know
    /// the name.
    #[error(
        "cannot resolve `{0}`: it is not in /etc/hosts and /etc/resolv.conf lists no name server"
    )]
    NoServer(Arc<str>),
    /// The lookup failed: no server could answer, or only with addresses that this host cannot reach.
    #[error("cannot resolve `{name}`: {error}")]
    Failed {
        /// The name.
        name: Arc<str>,
        /// What went wrong.
        error: String,
    },
    /// The name server configuration cannot be used.
    #[error("cannot use the name servers in /etc/resolv.conf: {0}")]
    Setup(String),
}

impl Resolver {
    /// As the system is configured: `/etc/hosts` first, then the name servers of
    /// `/etc/resolv.conf`. Without any, the one on this machine is asked (resolv.conf(5)), and that is
    /// logged.
    ///
    /// # Errors
    /// [`ResolveError::Setup`] when the servers named there cannot be used.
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

    fn from_files(path: PathBuf, hosts: PathBuf, environment: String, port: u16) -> Resolver {
        let current = Mutex::default();
        Resolver {
            hosts: Arc::new(hosts),
            servers: Arc::new(ServerSource::ResolvConf { path, environment, port, current }),
            families: Families::of_host,
        }
    }

    /// Asks one server at `addr` and keeps no answers; `/etc/hosts` is not read. For tests.
    #[doc(hidden)]
    pub fn with_nameserver(addr: SocketAddr) -> Resolver {
        let settings = Settings {
            servers: vec![addr],
            none_named: false,
            edns: true,
            timeout: Duration::from_secs(1),
            ..Settings::parse(b"search .", None, addr.port())
        };
        let servers =
            NameServers::new(settings, false).expect("a fixed name server needs no system files");
        Resolver {
            hosts: Arc::new(PathBuf::new()),
            servers: Arc::new(ServerSource::Fixed(Arc::new(servers))),
            families: || Families::ALL,
        }
    }

    /// All addresses of `host`; an address is its own answer. Must be awaited on a tokio runtime.
    ///
    /// # Errors
    /// [`ResolveError`], which says whether the name is unknown or could not be asked for.
    pub async fn resolve(&self, host: &Host) -> Result<Resolved, ResolveError> {
        let name = match host {
            Host::Ip(ip) => {
                let (addresses, valid_for) = (vec![*ip], Duration::MAX);
                return Ok(Resolved { addresses, valid_for, unanswered: None });
            }
            Host::Name(name) => name,
        };
        let failed = |error: String| ResolveError::Failed { name: Arc::clone(name), error };
        let families = (self.families)();
        let text = read(&self.hosts).map_err(failed)?;
        let mut known = hosts::addresses(&text, name);
        known.retain(|ip| families.reaches(*ip));
        if !known.is_empty() {
            let (addresses, valid_for) = (sorted(known), HOSTS_VALID);
            return Ok(Resolved { addresses, valid_for, unanswered: None });
        }
        let servers = self.name_servers()?;
        let mut left_out = false;
        for candidate in servers.settings.candidates(name) {
            let (v4, v6) = tokio::join!(
                servers.ask(&candidate, Family::V4, families),
                servers.ask(&candidate, Family::V6, families),
            );
            match decide(v4, v6, time::now()) {
                Verdict::Serves(resolved) => return Ok(resolved),
                Verdict::Next { out_of_reach } => left_out |= out_of_reach,
                Verdict::Unknown(_) if servers.settings.none_named => {
                    return Err(ResolveError::NoServer(Arc::clone(name)));
                }
                Verdict::Unknown(error) => return Err(failed(error)),
            }
        }
        if left_out {
            let error = "its addresses are all in an IP family (IPv4 or IPv6) that this host lacks";
            return Err(failed(error.to_owned()));
        }
        Err(ResolveError::NoAddress(Arc::clone(name)))
    }

    /// The servers that are named now.
    fn name_servers(&self) -> Result<Arc<NameServers>, ResolveError> {
        let (path, environment, port, current) = match &*self.servers {
            ServerSource::Fixed(servers) => return Ok(Arc::clone(servers)),
            ServerSource::ResolvConf { path, environment, port, current } => {
                (path, environment, *port, current)
            }
        };
        let mut current = current.lock();
        let text = match (read(path), &*current) {
            (Ok(text), Some((old, servers))) if text == *old => return Ok(Arc::clone(servers)),
            (Ok(text), _) => text,
            // For want of descriptors, for example: the servers are still the same.
            (Err(_), Some((_, servers))) => return Ok(Arc::clone(servers)),
            (Err(why), None) => return Err(ResolveError::Setup(why)),
        };
        let own_domain = resolv_conf::Config::new().get_system_domain();
        let settings = Settings::parse(&[&text, environment.as_bytes()].concat(), own_domain, port);
        if settings.none_named {
            tracing::info!("no name server in /etc/resolv.conf; using /etc/hosts and localhost");
        } else if current.is_some() {
            tracing::info!(servers = ?settings.servers, "/etc/resolv.conf has changed");
        }
        let servers = Arc::new(NameServers::new(settings, true)?);
        *current = Some((text, Arc::clone(&servers)));
        Ok(servers)
    }
}

/// A file that is not there, or not for us, is an empty one. Any other fault tells nothing of what
/// stands in it.
fn read(path: &Path) -> Result<Vec<u8>, String> {
    match fs::read(path) {
        Ok(text) => Ok(text),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Vec::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
    }
}

#[cfg(test)]
mod tests;
