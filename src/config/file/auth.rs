//! The `auth:` section.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{BackendTls, Items, Scalar, seconds};
use crate::config::url::Url;

/// Authentication settings of a rule or route. A route's settings replace the rule's.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(in crate::config) struct Auth {
    pub(in crate::config) enabled: bool,
    pub(in crate::config) basic: Option<PathBuf>,
    pub(in crate::config) realm: Option<String>,
    pub(in crate::config) forward: Option<Scalar<Url>>,
    pub(in crate::config) tls: Option<BackendTls>,
    pub(in crate::config) timeout: Scalar<Duration>,
    pub(in crate::config) backend_headers: Items<String>,
    pub(in crate::config) client_headers: Items<String>,
    pub(in crate::config) user_header: Option<String>,
    pub(in crate::config) allow_preflight: bool,
    pub(in crate::config) hide_credentials: bool,
}

impl Default for Auth {
    fn default() -> Self {
        Auth {
            enabled: true,
            basic: None,
            realm: None,
            forward: None,
            tls: None,
            timeout: seconds(10),
            backend_headers: Vec::new(),
            client_headers: Vec::new(),
            user_header: None,
            allow_preflight: false,
            hide_credentials: false,
        }
    }
}

impl Auth {
    /// A disabled section, whose other keys are ignored.
    pub(in crate::config) fn off() -> Self {
        Auth { enabled: false, ..Auth::default() }
    }
}
