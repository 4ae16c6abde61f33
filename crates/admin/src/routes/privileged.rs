//! The authorization of changes to the shared configuration and to admin tokens.

use hyper::StatusCode;

use crate::server::connection_info::ConnectionInfo;
use crate::server::response::{HttpResponse, error};

/// Applies the stricter rules for a change of `subject`, which controls every node and may carry
/// secrets. The caller has already verified the token or the session.
pub(super) fn authorize(
    subject: &str,
    conn: ConnectionInfo,
    uses_session: bool,
) -> Result<(), Box<HttpResponse>> {
    let requirement = if uses_session {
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
        for (uses_session, address, is_tls, is_allowed) in [
            (false, "127.0.0.1:1", false, true),
            (false, "10.0.0.1:1", true, true),
            (false, "10.0.0.1:1", false, false),
            (true, "127.0.0.1:1", true, false),
        ] {
            let local_addr = address.parse().unwrap();
            let conn = ConnectionInfo {
                local_addr,
                peer_ip: [127, 0, 0, 1].into(),
                is_tls,
                listener_has_tls: is_tls,
            };
            let result = authorize("tokens", conn, uses_session);
            assert_eq!(result.is_ok(), is_allowed, "{uses_session} {conn:?}");
        }
    }
}
