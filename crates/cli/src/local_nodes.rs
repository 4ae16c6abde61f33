//! Finds this host's nodes through `./lb.yaml` and the installed `lb.yaml`, for commands that are
//! not given an admin address or a token.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use tidegate_admin::{Client, Target, access_file};
use tidegate_base::common::Host;
use tidegate_base::common::file::open;
use tidegate_config::AdminAccess;
use tidegate_net::resolver::interface_addresses;
use tidegate_net::tls::Trust;

/// The configuration in the working directory.
pub(crate) const WORKING_FILE: &str = "lb.yaml";
/// The configuration files to try, in order, if the command line names none.
pub(crate) const DEFAULT_PATHS: [&str; 2] = [WORKING_FILE, "/etc/tidegate/lb.yaml"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node that is configured on this host. It may not be running.
pub(crate) struct LocalNode {
    /// One of [`DEFAULT_PATHS`].
    pub(crate) file: &'static str,
    /// The URL of the admin listener.
    pub(crate) target: Target,
    listen: SocketAddr,
    token: Option<String>,
}

impl LocalNode {
    /// Reads the default files, and skips those that cannot be used.
    pub(crate) fn find_all() -> Vec<LocalNode> {
        DEFAULT_PATHS.into_iter().filter_map(LocalNode::read).collect()
    }

    /// Whether a connection to `target` arrives at this node's admin address.
    pub(crate) fn listens_at(&self, target: &Target) -> bool {
        let endpoint = target.endpoint();
        let ip = match &endpoint.host {
            Host::Ip(ip) => ip.to_canonical(),
            Host::Name(name) if &**name == "localhost" => Ipv4Addr::LOCALHOST.into(),
            // Any other name may resolve to another host.
            Host::Name(_) => return false,
        };
        let is_accepted = match self.listen.ip().to_canonical() {
            // `[::]` also accepts IPv4.
            own if own.is_unspecified() => (own.is_ipv6() || ip.is_ipv4()) && is_host_address(ip),
            own => own == ip,
        };
        is_accepted && endpoint.port == self.listen.port()
    }

    /// The node's token, but only if `target` is the node's own address.
    pub(crate) fn token_for(&self, target: &Target) -> Option<String> {
        if self.listens_at(target) { self.token.clone() } else { None }
    }

    fn read(file: &'static str) -> Option<LocalNode> {
        let AdminAccess { listen, has_tls, token } =
            AdminAccess::load(Path::new(file), open_trusted)?;
        if listen.port() == 0 || !is_host_address(listen.ip().to_canonical()) {
            return None;
        }
        let target = access_file::local_url(listen, has_tls).parse().ok()?;
        Some(LocalNode { file, target, listen, token })
    }
}

/// Returns the first URL at which a node is running. `default` comes before the URLs of `nodes`, so
/// that a file never diverts a command from the node at the default address. If no node is running,
/// the result is the first URL of `nodes`, which the command's error then names.
pub(crate) async fn select_target(default: Target, nodes: &[LocalNode]) -> Target {
    let others = nodes.iter().filter(|node| !node.listens_at(&default));
    let others: Vec<&Target> = others.map(|node| &node.target).collect();
    if others.is_empty() {
        return default;
    }
    for target in [&default].into_iter().chain(others) {
        // The probe carries no token.
        let probe = Client::new(target.clone(), None).with_timeout(PROBE_TIMEOUT);
        let probe = probe.with_trust(Trust::Anybody);
        if !Box::pin(probe.is_absent()).await {
            return target.clone();
        }
    }
    nodes.first().map_or(default, |node| node.target.clone())
}

/// Opens a configuration file that the caller or root owns. Another user could otherwise make the
/// caller send any of its files, as the token, to that user's process. The owner of a symbolic link
/// counts too, because relative paths start in the link's directory.
fn open_trusted(path: &Path) -> io::Result<File> {
    let file = open(path)?;
    let owners = [path.symlink_metadata()?.uid(), file.metadata()?.uid()];
    let caller = rustix::process::geteuid().as_raw();
    if owners.iter().any(|&owner| owner != caller && owner != 0) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(file)
}

/// Whether `ip` is a wildcard or belongs to this host. A trial bind cannot tell, because it always
/// succeeds with `ip_nonlocal_bind`.
fn is_host_address(ip: IpAddr) -> bool {
    ip.is_unspecified()
        || ip.is_loopback()
        || interface_addresses().is_ok_and(|addresses| addresses.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_only_for_the_address_of_its_node() {
        for (listen, url, expected) in [
            ("127.0.0.1:9901", "127.0.0.1:9901", true),
            ("127.0.0.1:9901", "localhost:9901", true),
            ("127.0.0.1:9901", "127.0.0.1:9900", false),
            ("127.0.0.1:9901", "127.0.0.2:9901", false),
            ("0.0.0.0:9900", "127.0.0.2", true),
            ("0.0.0.0:9900", "[::1]", false),
            ("0.0.0.0:9900", "203.0.113.7", false),
            ("0.0.0.0:9900", "lb.example.com", false),
            ("[::]:9900", "127.0.0.1", true),
        ] {
            let node = LocalNode {
                file: WORKING_FILE,
                target: listen.parse().unwrap(),
                listen: listen.parse().unwrap(),
                token: Some("secret".to_owned()),
            };
            assert_eq!(node.token_for(&url.parse().unwrap()).is_some(), expected, "{listen} {url}");
        }
    }
}
