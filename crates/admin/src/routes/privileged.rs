//! The authorization of changes to the shared configuration and to admin tokens.

use hyper::StatusCode;

use crate::guard::Guard;
use crate::server::connection_info::ConnectionInfo;
use crate::server::response::{HttpResponse, error};

/// Applies the stricter rules for a change of `subject`, which controls every node and may carry
/// secrets. The caller has already verified the token or the session, if a token is configured.
pub(super) fn authorize(
    subject: &str,
    conn: ConnectionInfo,
    guard: &Guard,
    uses_session: bool,
) -> Result<(), Box<HttpResponse>> {
    // A guard has sessions only if a token is configured.
    let requirement = if guard.sessions().is_none() {
        "requires the admin token, also on loopback: set admin.token_file on this node and restart it"
    } else if uses_session {
        "requires the admin token, not a dashboard session"
    } else if !conn.is_local() && !conn.is_tls {
        "requires TLS, except on a loopback address: set admin.tls"
    } else {
        return Ok(());
    };
    Err(Box::new(error(StatusCode::FORBIDDEN, &format!("changing {subject} {requirement}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_requires_the_token_and_loopback_or_tls() {
        for (token, uses_session, address, is_tls, is_allowed) in [
            (Some("t"), false, "127.0.0.1:1", false, true),
            (Some("t"), false, "10.0.0.1:1", true, true),
            (Some("t"), false, "10.0.0.1:1", false, false),
            (Some("t"), true, "127.0.0.1:1", true, false),
            (None, false, "127.0.0.1:1", true, false),
        ] {
            let local_addr = address.parse().unwrap();
            let conn = ConnectionInfo {
                local_addr,
                peer_ip: [127, 0, 0, 1].into(),
                is_tls,
                listener_has_tls: is_tls,
            };
            let result = authorize("tokens", conn, &Guard::new(token), uses_session);
            assert_eq!(result.is_ok(), is_allowed, "{token:?} {uses_session} {conn:?}");
        }
    }
}
