//! The abstract Unix socket on which a node gives its generated token to root and to its own user.
//! It needs no writable directory, and shares the network namespace with the admin listener.
//!
//! Any user can bind an abstract name, so the name consists of the admin address and a random ID:
//!
//! - The node publishes the ID in `/livez` only after it has bound the name. No other user can take
//!   the name first.
//! - A client builds the name from the address to which it will send the token. A program on another
//!   address therefore gains nothing by repeating the ID of a node.

use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::time::Duration;
use std::{fs, io};

use rustix::net::{SendFlags, send};
use rustix::process::geteuid;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use crate::spare_descriptors::SpareDescriptors;

const LOG_TARGET: &str = "tidegate::admin::server";

const ROOT: u32 = 0;
/// The UID that the kernel reports for every user that the namespace does not map; see
/// user_namespaces(7).
const OVERFLOW_UID: u32 = 65534;
const MAX_TOKEN_BYTES: u64 = 256;
/// Shorter than the client's timeout, so that a request that needs no token can still succeed.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after a failed accept, to avoid a busy loop.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Each connection is closed before the next one is accepted, so few descriptors are enough.
const SPARE_DESCRIPTORS: usize = 2;

/// Binds the socket `id` of the admin listener on `address`.
pub(crate) fn bind(address: SocketAddr, id: &str) -> io::Result<UnixListener> {
    UnixListener::bind(name(address, id))
}

/// Sends `token` to each client that runs as root or as this process's user.
pub(crate) async fn serve(listener: UnixListener, token: &str) -> Infallible {
    let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let node_user = Some(geteuid().as_raw()).filter(|uid| is_one_user(*uid, &uid_map));
    let mut spare = SpareDescriptors::new(SPARE_DESCRIPTORS);
    loop {
        let Ok((stream, _)) = poll_fn(|cx| spare.poll_accept(|| listener.poll_accept(cx))).await
        else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let Ok(peer) = stream.peer_cred() else { continue };
        if peer.uid() != ROOT && Some(peer.uid()) != node_user {
            continue;
        }
        // The send buffer of a new connection is empty, so this does not wait for the client.
        if let Err(error) = send(&stream, token.as_bytes(), SendFlags::NOSIGNAL) {
            tracing::debug!(target: LOG_TARGET, %error, "cannot send the admin token");
        }
    }
}

/// Returns the token of the admin listener on `address`, if its socket `id` gives it to this user.
pub(crate) async fn fetch(address: SocketAddr, id: &str) -> Option<String> {
    let stream = UnixStream::connect(name(address, id)).await.ok()?;
    // Root manages the nodes of all users.
    if ![ROOT, stream.peer_cred().ok()?.uid()].contains(&geteuid().as_raw()) {
        return None;
    }
    let (mut reader, mut token) = (stream.take(MAX_TOKEN_BYTES), String::new());
    timeout(FETCH_TIMEOUT, reader.read_to_string(&mut token)).await.ok()?.ok()?;
    (!token.is_empty()).then_some(token)
}

/// The leading NUL byte selects the abstract namespace.
fn name(address: SocketAddr, id: &str) -> String {
    let address = SocketAddr::new(address.ip().to_canonical(), address.port());
    format!("\0tidegate-admin/{address}/{id}")
}

/// Whether `uid` stands for only one user in the namespace that has `uid_map`.
fn is_one_user(uid: u32, uid_map: &str) -> bool {
    uid != OVERFLOW_UID || uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn token_is_fetched_only_for_the_address_of_its_listener() {
        let (id, address) = (crate::generate_token(), "127.0.0.1:9900".parse().unwrap());
        let listener = bind(address, &id).unwrap();
        tokio::spawn(serve(listener, "secret"));
        for (address, expected) in [
            ("127.0.0.1:9900", Some("secret")),
            ("[::ffff:127.0.0.1]:9900", Some("secret")),
            ("127.0.0.1:9901", None),
            ("127.0.0.2:9900", None),
            ("[::1]:9900", None),
        ] {
            assert_eq!(
                fetch(address.parse().unwrap(), &id).await.as_deref(),
                expected,
                "{address}"
            );
        }
        assert_eq!(fetch(address, &"x".repeat(200)).await, None);
    }

    #[test]
    fn overflow_uid_is_one_user_only_if_all_users_are_mapped() {
        assert!(is_one_user(OVERFLOW_UID, "         0          0 4294967295\n"));
        assert!(is_one_user(1000, "0 100000 65536\n"));
        for partial in ["0 100000 65536\n", "65534 1000 1\n", ""] {
            assert!(!is_one_user(OVERFLOW_UID, partial), "{partial}");
        }
    }
}
