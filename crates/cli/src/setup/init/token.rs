//! Creates the admin token and the read-only token of a node with shared configuration.

use std::io;
use std::os::unix::fs::chown;
use std::path::Path;

use aws_lc_rs::hkdf::HKDF_SHA256;
use rand::TryRng as _;
use rand::rngs::SysRng;
use tidegate_base::common::hex;
use tidegate_base::common::whole_file::{Access, create};
use tidegate_cluster::transport::keyring::Key;

/// Name of the token file, in the configuration's directory.
pub(in crate::setup) const FILE_NAME: &str = "token";
/// Name of the read-only token's file, in the same directory.
pub(in crate::setup) const READ_FILE_NAME: &str = "read-token";

/// Returns a random secret.
pub(in crate::setup) fn random() -> io::Result<[u8; 32]> {
    let mut secret = [0; 32];
    SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
    Ok(secret)
}

/// Derives the read-only secret from the gossip `key`, which it does not reveal. All nodes get the
/// same one, because Prometheus uses a single token for all targets of a job.
pub(super) fn derive(key: &Key) -> io::Result<[u8; 32]> {
    let mut secret = [0; 32];
    key.root()
        .expand(&[b"read-only admin token"], HKDF_SHA256)
        .and_then(|output| output.fill(&mut secret))
        .map_err(|_| io::Error::other("key derivation failed"))?;
    Ok(secret)
}

/// Writes `secret` as a token to `path`, readable only by `owner`. An existing token is kept, because
/// monitoring may already use it. Returns whether the token is new.
pub(in crate::setup) fn ensure(
    path: &Path,
    secret: &[u8],
    owner: Option<(u32, u32)>,
) -> io::Result<bool> {
    if path.exists() {
        // The service user may not be able to read a file that root created.
        if let Some((user, group)) = owner {
            chown(path, Some(user), Some(group))?;
        }
        return Ok(false);
    }
    let line = hex(secret) + "\n";
    create(path, line.as_bytes(), Access { owner, ..Access::PRIVATE }).map(|()| true)
}
