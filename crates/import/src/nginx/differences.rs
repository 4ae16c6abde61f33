//! Reports how the imported site differs from nginx where no route can express the difference.

use super::scope::Scope;
use crate::directive::{Directive, is_listed};
use crate::output::Output;

/// The statuses with which nginx closes the connection instead of responding.
const CLOSING_STATUSES: &str = "408 444 499";
/// nginx's statuses for a bad client certificate, a missing one, and plaintext on a TLS port.
pub(super) const TLS_STATUSES: &str = "495 496 497";

/// Directives that make no difference only with certain values: the names, those values, and the note
/// for any other value.
const BY_VALUE: [(&str, &str, &str); 18] = [
    ("absolute_redirect", "off", "a redirect to a path stays relative"),
    ("chunked_transfer_encoding", "on", "tidegate sends responses of unknown length in chunks"),
    ("client_body_timeout", "60 60s 1m", "`http.first_byte_timeout` applies to uploads instead"),
    ("*send_timeout", "60 60s 1m", "`http.idle_timeout` applies instead"),
    ("gzip_disable", "msie6 MSIE*", "tidegate compresses for every user agent"),
    ("gzip_proxied", "any", "tidegate also compresses for requests that have `Via`"),
    ("gzip_vary", "on", "tidegate adds `Vary` when it compresses"),
    ("http2", "on", "tidegate also offers HTTP/2"),
    ("http2_push*", "off", "tidegate does not push responses"),
    ("http3", "on", "a `quic` listener serves HTTP/3; remove `http3` from its rule"),
    ("msie_refresh", "off", "tidegate sends the same redirects to every user agent"),
    ("proxy_cache_convert_head", "on", "tidegate also serves HEAD from a cached GET response"),
    ("proxy_cache_min_uses", "1", "tidegate does not count requests before it stores a response"),
    ("proxy_half_close", "on", "tidegate keeps a half-closed connection open"),
    ("ssl_ecdh_curve", "auto", "tidegate offers its own key exchange groups"),
    ("ssl_protocols", "TLSv1.2 TLSv1.3", "tidegate accepts only TLS 1.2 and 1.3"),
    ("ssl_session_ticket*", "on", "tidegate resumes sessions, and manages its own ticket keys"),
    ("underscores_in_headers", "on", "tidegate forwards headers with underscores in their names"),
];

const FORWARDED: &str = "tidegate removes the X-Forwarded-* headers that no route copies; if a CDN \
    or another proxy is in front of this site, list it in `trusted_proxies`";
pub(super) const ACCEL_REDIRECT: &str = "tidegate does not follow `X-Accel-Redirect`, so such a \
    response would be empty; if a backend sends that header, add an `internal` location to its \
    server and import with `--keep-nginx FILE`";

/// Adds the notes that depend only on a directive's arguments.
pub(super) fn note_values(directive: &Directive, output: &mut Output) {
    let (name, words) = (directive.name.as_str(), directive.peek());
    for (names, harmless, note) in BY_VALUE {
        // Only the kept nginx uses the settings of these modules.
        if is_listed(names, name)
            && !is_listed("fastcgi_* uwsgi_* scgi_*", name)
            && !words.iter().all(|word| is_listed(harmless, word))
        {
            output.note(directive.finding(note));
        }
    }
    if closes_connection(directive) {
        output.note(
            directive.finding("the client receives a 4xx response instead of a closed connection"),
        );
    }
    if is_listed("main http stream server location if", name) {
        directive.block.iter().for_each(|inner| note_values(inner, output));
    }
}

/// Notes that a proxy in front needs `trusted_proxies`, if the configuration has HTTP backends.
pub(super) fn note_forwarded_headers(main: &Directive, output: &mut Output) {
    if main.children("http").any(has_backends) && output.node["trusted_proxies"].is_null() {
        output.note(main.position.finding(FORWARDED));
    }
}

/// Reports the features of a TLS server that work only if nginx terminates TLS.
pub(super) fn report_tls_features(server: &Scope<'_>, output: &mut Output) {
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

/// Whether a directive rejects requests by closing the connection.
pub(super) fn closes_connection(directive: &Directive) -> bool {
    is_listed("return limit_req_status limit_conn_status", &directive.name)
        && matches!(directive.peek()[..], [status] | [status, ""] if is_listed(CLOSING_STATUSES, status))
}

pub(super) fn has_backends(block: &Directive) -> bool {
    block.tree().iter().any(|inner| inner.name.ends_with("_pass"))
}
