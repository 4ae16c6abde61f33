//! The configured origin of an issuer's keys.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidegate_base::auth::jwks::KeySet;
use tidegate_net::tls::OriginatePlan;

use tidegate_base::common::file::FileExpiry;

/// Where the keys of an issuer come from.
#[derive(Clone, Debug, PartialEq)]
pub enum KeySourcePlan {
    /// `jwks_file` or `secret_file`.
    File(Arc<KeyFile>),
    /// `jwks_url` or OIDC discovery.
    Remote(Arc<RemotePlan>),
}

/// A loaded key file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFile {
    /// The path of the file.
    pub path: PathBuf,
    /// How the file is parsed.
    pub format: KeyFileFormat,
    /// The keys in the file.
    pub keys: KeySet,
    /// When the keys stop working.
    pub expiry: FileExpiry,
}

/// The content of a key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum KeyFileFormat {
    /// A JSON Web Key Set, or PEM public keys.
    Jwks,
    /// One HMAC key.
    Secret,
}

/// The settings of a fetched key set.
#[derive(Clone, Debug, PartialEq)]
pub struct RemotePlan {
    /// Where the set is published.
    pub location: KeyLocation,
    /// The settings for HTTPS URLs.
    pub tls: Arc<OriginatePlan>,
    /// Whether plain HTTP may leave this host.
    pub allows_http: bool,
    /// The interval of background fetches.
    pub refresh: Duration,
    /// The age at which keys are discarded if fetches fail.
    pub max_stale: Duration,
}

/// Where a key set is published.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeyLocation {
    /// At the `jwks_uri` in the OIDC discovery document of this issuer.
    Discovery(String),
    /// At this URL.
    Url(String),
}

impl KeyLocation {
    /// The URL for logs and metrics. It omits the query, which may contain a credential.
    pub fn label(&self) -> &str {
        let (KeyLocation::Discovery(url) | KeyLocation::Url(url)) = self;
        url.split_once('?').map_or(url, |(public, _)| public)
    }
}
