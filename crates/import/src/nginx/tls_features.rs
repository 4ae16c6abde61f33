//! The features of a server that work only if nginx terminates TLS.

use super::scope::Scope;
use crate::directive::is_listed;
use crate::output::Output;

/// nginx's statuses for a bad client certificate, a missing one, and plaintext on a TLS port.
pub(super) const TLS_STATUSES: &str = "495 496 497";

/// Reports such features in a server that listens on a TLS port.
pub(super) fn report(server: &Scope<'_>, output: &mut Output) {
    let inherited = [server.all("error_page"), server.all("dav_methods")].concat();
    for directive in server.block.tree().into_iter().chain(inherited) {
        let has = |list: &str| {
            directive.peek().iter().any(|word| is_listed(list, &word.to_ascii_uppercase()))
        };
        let advice = match directive.name.as_str() {
            "error_page" if has(TLS_STATUSES) => {
                "tidegate itself rejects plaintext requests and invalid client certificates on a TLS \
                 port; remove the statuses 495 to 497 unless you rely on them"
            }
            "dav_methods" if has("COPY MOVE") => {
                "nginx rejects a WebDAV `Destination` with `https://` unless it terminates TLS; \
                 leave this server on its own port, or use TLS passthrough"
            }
            _ => continue,
        };
        output.report(directive.finding(advice));
    }
    if server.get("ssl_verify_client").is_some_and(|verify| verify.peek() != ["off"])
        && let Some(trusted) = server.get("ssl_trusted_certificate")
    {
        output.note(trusted.finding("nginx also accepts the clients of these CAs; add them to `tls.client_ca` if you rely on that"));
    }
}
