//! The errors of starting a node and of applying a plan.

use tidegate_base::common::file;
use tidegate_cluster::ClusterError;
use tidegate_net::{ResolveError, port_in_use_hint};

use crate::change::build;
use crate::listeners::ListenError;
use crate::shared_config::SharedConfigError;

/// An error that prevents a node from starting.
#[derive(Debug, thiserror::Error)]
pub enum BootError {
    /// A rule's listener.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The admin listener.
    #[error(
        "cannot listen for admin on {address}: {error}; {}",
        port_in_use_hint(.error, .address)
            .unwrap_or_else(|| "set `admin.listen` to an address of this host".to_owned())
    )]
    Admin {
        /// `admin.listen`.
        address: std::net::SocketAddr,
        /// The error from `bind`.
        error: std::io::Error,
    },
    /// The health endpoint's listener.
    #[error("`admin.health_endpoint`: {0}")]
    Health(ListenError),
    /// The listener for the caches of other nodes.
    #[error("`cluster.cache_addr`: {0}")]
    CachePeers(ListenError),
    /// Name resolution.
    #[error("cannot set up name resolution: {0}")]
    Resolver(#[from] ResolveError),
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The state directory belongs to another cluster.
    #[error("{0}")]
    ForeignState(String),
    /// The plan needs a state directory, and the default one is unusable.
    #[error("{0}")]
    NoStateDir(String),
    /// The shared configuration.
    #[error(transparent)]
    SharedConfig(#[from] SharedConfigError),
    /// The TLS library rejected the derived keys.
    #[error("cannot derive the keys for replication: {0}")]
    ReplicationKeys(rustls::Error),
    /// ACME was enabled by a reload, together with the cluster keys that it needs.
    #[error(
        "`tls.acme` needs `cluster.keys_file`, and this node was started without it; restart the node"
    )]
    AcmeWithoutKeys,
    /// A reload has added a key store, together with this setting that it needs.
    #[error("`api_keys.store` needs {0}, and this node was started without it; restart the node")]
    NoCredentialStore(&'static str),
    /// The file of the credential store.
    #[error("cannot open {}: {}", .0.display(), .1)]
    CredentialFile(std::path::PathBuf, tidegate_credentials::DiskError),
    /// The worker threads.
    #[error("cannot start workers: {0}")]
    Workers(std::io::Error),
    /// The threads for floating IPs.
    #[error("cannot start the threads for `floating_ips`: {0}")]
    FloatingIps(std::io::Error),
    /// The host cannot run the kernel rules. Each line has a cause and its fix.
    #[error("{0}")]
    KernelForwarding(String),
    /// The plan renames existing users, or an existing exception hides one of its protections.
    #[error("{0}")]
    UnsafeEdit(String),
    /// The plan would move working traffic to backends that are down.
    #[error("{0}")]
    LostTraffic(String),
    /// The saved entries of an emptied list do not fit the plan.
    #[error("{0}")]
    EmptiedList(String),
    /// Building the rules.
    #[error(transparent)]
    Build(#[from] build::BuildError),
    /// Taking over from the running process in a binary upgrade.
    #[error("{0}")]
    Takeover(String),
}

impl BootError {
    /// Whether a listener or an access log lacked file descriptors or memory, so that the same plan
    /// can succeed later.
    pub(crate) fn is_resource_exhaustion(&self) -> bool {
        match self {
            BootError::Listen(listen) => file::is_resource_exhaustion(&listen.error),
            BootError::Build(build::BuildError::AccessLog(error)) => {
                file::is_resource_exhaustion(error)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn only_a_shortage_counts_as_resource_exhaustion() {
        for (code, expected) in [(Errno::MFILE, true), (Errno::NOMEM, true), (Errno::ACCESS, false)]
        {
            let error = || io::Error::from_raw_os_error(code.raw_os_error());
            let listen =
                BootError::Listen(ListenError::tcp("127.0.0.1:1".parse().unwrap(), error()));
            let log = BootError::Build(build::BuildError::AccessLog(error()));
            assert_eq!(listen.is_resource_exhaustion(), expected, "{listen}");
            assert_eq!(log.is_resource_exhaustion(), expected, "{log}");
        }
    }
}
