//! The file in which a running node publishes its admin address and token, for `systemctl reload`.
//!
//! The configuration cannot serve this purpose: at the time of a reload it may be invalid, or name
//! an address or token that the node does not use yet.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tidegate_base::common::file::{may_be_replaced, open, read_text};
use tidegate_base::common::whole_file::{self, Access};
use tidegate_net::tls::Trust;

use crate::client::Client;

const MAX_FILE_BYTES: u64 = 64 * 1024;

/// The path of the file, if the environment names one.
pub fn path() -> Option<PathBuf> {
    std::env::var_os("TIDEGATE_ADMIN_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Writes the file for an admin listener on `listen`. Only the node's user can read it.
pub fn write(
    path: &Path,
    listen: SocketAddr,
    has_tls: bool,
    token: Option<String>,
) -> io::Result<()> {
    let contents = AdminAccess { url: local_url(listen, has_tls), token };
    may_be_replaced(path)?;
    whole_file::replace(path, &serde_json::to_vec(&contents)?, Access::PRIVATE)
}

/// Returns a client of the node that wrote the file.
pub fn read(path: &Path) -> io::Result<Client> {
    let AdminAccess { url, token } =
        serde_json::from_str(&read_text(open(path)?, MAX_FILE_BYTES)?)?;
    // The node itself has bound this address, so the connection does not leave the host. Its
    // certificate usually names a host instead of the address.
    Ok(Client::new(url.parse().map_err(io::Error::other)?, token).with_trust(Trust::Anybody))
}

#[derive(Deserialize, Serialize)]
struct AdminAccess {
    url: String,
    token: Option<String>,
}

/// The listener's URL for clients on the same host. It always accepts plaintext on loopback.
pub fn local_url(mut listen: SocketAddr, has_tls: bool) -> String {
    if listen.ip().is_unspecified() {
        listen.set_ip(match listen {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
    }
    let scheme = if has_tls && !listen.ip().is_loopback() { "https" } else { "http" };
    format!("{scheme}://{listen}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_uses_loopback_if_possible_and_tls_if_required() {
        for (listen, has_tls, expected) in [
            ("0.0.0.0:1", true, "http://127.0.0.1:1"),
            ("[::]:1", false, "http://[::1]:1"),
            ("192.0.2.1:1", false, "http://192.0.2.1:1"),
            ("192.0.2.1:1", true, "https://192.0.2.1:1"),
        ] {
            assert_eq!(local_url(listen.parse().unwrap(), has_tls), expected);
        }
    }
}
