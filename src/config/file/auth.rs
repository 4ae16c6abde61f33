//! The `auth:` section.

use super::*;
use crate::config::schema::parsers::{header_name, realm};
use crate::config::url::Url;

section! {
    struct Auth {
        enabled: bool = true => optional(Bool);
        basic: Option<PathBuf> => guard(PATH, NO_AUTHENTICATION);
        realm: Option<String> => optional(Text(realm));
        forward: Option<Scalar<Url>> => guard(Text(any::<Url>), NO_AUTHENTICATION);
        tls: Option<BackendTls> => guard(Section(BackendTls::KEYS), ANY_CA);
        timeout: Scalar<Duration> = seconds(10) => optional(TIMEOUT);
        backend_headers: Items<String> => optional(OneOrMore(&Text(header_name)));
        client_headers: Items<String> => optional(OneOrMore(&Text(header_name)));
        user_header: Option<String> => optional(Text(header_name));
        allow_preflight: bool => optional(Bool);
        hide_credentials: bool => guard(Bool, "backends receive the clients' passwords");
    }
}

pub(super) const NO_AUTHENTICATION: &str = "clients are not authenticated";

impl Auth {
    /// A disabled section, whose other keys are ignored.
    pub(in crate::config) fn disabled() -> Self {
        Auth { enabled: false, ..Auth::default() }
    }
}
