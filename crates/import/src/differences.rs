//! The known differences from nginx and HAProxy that leave a translation complete.
//!
//! Each difference becomes a note on the line that causes it, so a file without such a line gets none.

use std::sync::LazyLock;

use Trigger::{Always, Containing, InQuery, Unless, When, With};
use regex::Regex;

use crate::directive::{Directive, Finding, is_listed};

/// The arguments with which a directive makes a difference. The lists are in lowercase.
enum Trigger {
    Always,
    /// One of the arguments is not in the list.
    Unless(&'static str),
    /// One of the arguments is in the list.
    With(&'static str),
    /// An argument contains an entry of the list.
    Containing(&'static str),
    /// An argument contains an entry of the list after a `?`.
    InQuery(&'static str),
    When(fn(&Directive) -> bool),
}

/// The names of directives, their trigger, and the note. A colon stands for the space within a name.
#[rustfmt::skip]
const KNOWN: &[(&str, Trigger, &str)] = &[
    // Connections
    ("maxconn", Unless("0"),
        "tidegate closes the connections above this limit, whereas HAProxy lets them wait; raise or \
        remove `connection_limit` if bursts can reach it"),
    ("client_body_timeout", Unless("60 60s 1m"), "`http.first_byte_timeout` applies to uploads instead"),
    ("send_timeout proxy_send_timeout grpc_send_timeout", Unless("60 60s 1m"),
        "`http.idle_timeout` applies instead"),
    ("keepalive_timeout", When(|line| line.peek().len() > 1), "tidegate sends no `Keep-Alive` header"),
    ("http2", Unless("on"), "tidegate also offers HTTP/2"),
    ("http2_push*", Unless("off"), "tidegate does not push responses"),
    ("http3", Unless("on"), "a `quic` listener serves HTTP/3; remove `http3` from its rule"),
    ("proxy_half_close", Unless("on"), "tidegate keeps a half-closed connection open"),
    ("*", When(closes_connection), "the client receives a 4xx response instead of a closed connection"),
    // TLS
    ("ssl_ciphers ssl-default-bind-cipher*", Always, CLIENT_CIPHERS),
    ("bind", With("ciphers ciphersuites"), CLIENT_CIPHERS),
    ("proxy_ssl_ciphers ssl-default-server-cipher*", Always, BACKEND_CIPHERS),
    (SERVERS, With("ciphers ciphersuites"), BACKEND_CIPHERS),
    ("ssl_early_data", Unless("off"),
        "tidegate does not accept early data, so clients send it after the handshake"),
    ("ssl_ecdh_curve", Unless("auto"), "tidegate offers its own key exchange groups"),
    ("ssl_protocols", Unless("tlsv1.2 tlsv1.3"), "tidegate accepts only TLS 1.2 and 1.3"),
    ("ssl_session_ticket*", Unless("on"), "tidegate resumes sessions, and manages its own ticket keys"),
    ("ssl_stapling", Unless("off"),
        "tidegate does not fetch OCSP responses; it staples only the file in `tls.ocsp`"),
    ("proxy_ssl_protocols", Always, "tidegate offers TLS 1.2 and 1.3 to backends"),
    ("proxy_pass grpc_pass", Unless("http://* grpc://*"),
        "the backend must support TLS 1.2 or 1.3 with an AEAD suite, and a backend's name is sent as \
        SNI even without `proxy_ssl_server_name on`"),
    ("proxy_ssl_verify", With("on"),
        "tidegate needs the name in the certificate's subjectAltName, rejects a CA certificate as the \
        server's, and applies no `proxy_ssl_verify_depth`; for a self-signed certificate, use \
        `backend_tls.pinned_cert`"),
    (SERVERS, With("verifyhost"),
        "tidegate needs the name in the certificate's subjectAltName, and also sends it as SNI"),
    // Backends
    (SERVERS, With("minconn maxqueue downinter on-error tcp-ut"),
        "tidegate has no equivalent of `minconn`, `maxqueue`, `downinter`, `on-error` or `tcp-ut`"),
    ("server", When(limits_connections),
        "`max_conns` now counts per node instead of per worker, and full servers do not overflow to a \
        backup; raise `max_connections`, or add `backend_queue`"),
    ("proxy_next_upstream_timeout", Unless("0"), "only `retries.attempts` and the retry budget limit retries"),
    ("load-server-state-from-file server-state-file-name", Always,
        "tidegate keeps drains and weights in its own state directory"),
    ("email-alert", Always, "tidegate sends no mail; use the alert rules for Prometheus"),
    ("mirror", Always,
        "copies have the headers of the primary request, without credentials unless you set \
        `mirror.credentials`"),
    // Sessions
    ("cookie", With("prefix"),
        "tidegate does not remove the server's prefix from the cookies that HAProxy has set, so the \
        application will not recognize the sessions that exist when you switch"),
    ("cookie", With("insert rewrite"),
        "tidegate sets its own cookie, by default with `SameSite=Lax`, so a client may move to another \
        server when you switch"),
    ("hash ip_hash", Always, OTHER_HASH),
    ("balance", With("source uri url_param hdr(*"), OTHER_HASH),
    ("stick", With("src"), "a hash of the client's address replaces the table"),
    ("stick", With("dst dst_port int(1)"),
        "all clients use one server until its health check fails, and a failover resets their connections"),
    ("http-request:track-sc*", Always, TOKEN_BUCKET),
    ("tcp-request:*", With("track-sc*"), TOKEN_BUCKET),
    // Headers and URLs
    ("http-request:set-src", Always,
        "tidegate skips every trusted address in the header, so the networks must contain only proxies"),
    ("underscores_in_headers", Unless("on"), "tidegate forwards headers with underscores in their names"),
    ("underscores_in_headers", With("on"), ONE_SPELLING),
    ("*_set_header *:set-header *:del-header", When(edits_name_with_underscore), ONE_SPELLING),
    ("*_set_header", With("x-sendfile-type x-accel-*"),
        "tidegate does not follow `X-Accel-Redirect`, so such a response becomes a 502; add an \
        `internal` location to this server, and import with `--keep-nginx FILE`"),
    ("http-request:replace-path http-request:replace-pathq", When(is_unanchored),
        "tidegate replaces a prefix only at the start of the path, even without `^`"),
    ("return rewrite", When(redirects_to_decoded_path),
        "tidegate redirects to the path as the client sent it, whereas `$uri` is decoded and normalized"),
    (TEMPLATES, InQuery("$is_args"), NESTED_QUERY),
    (TEMPLATES, InQuery("$uri"), RAW_PATH),
    ("*_header", Containing("$uri"), RAW_PATH),
    ("return rewrite", When(escapes_capture_differently), ESCAPED_CAPTURE),
    ("rewrite", When(moves_query_into_path), SEPARATE_QUERY),
    ("*:set-header *:add-header", When(copies_list_item), WHOLE_LIST),
    ("*:set-header *:add-header", Containing("%[hdr(x-forwarded-for) %[req.hdr(x-forwarded-for)"), LAST_ADDRESS),
    ("absolute_redirect", Unless("off"), "a redirect to a path stays relative"),
    ("msie_refresh", Unless("off"), "tidegate sends the same redirects to every user agent"),
    // Content
    ("chunked_transfer_encoding", Unless("on"), "tidegate sends responses of unknown length in chunks"),
    ("gzip_disable", Unless("msie*"), "tidegate compresses for every user agent"),
    ("gzip_proxied", Unless("any"), "tidegate also compresses for requests that have `Via`"),
    ("gzip_vary", Unless("on"), "tidegate adds `Vary` when it compresses"),
    ("compression:offload", Always,
        "backends may compress too; remove `Accept-Encoding` with `request_headers` to prevent that"),
    ("proxy_cache", Always,
        "as in nginx, requests with cookies or credentials share responses; if any response is \
        personal, remove `cache.public_headers`"),
    ("proxy_cache", Always,
        "`X-Accel-Expires` can only prevent or shorten caching; to extend it, the backend must send \
        `CDN-Cache-Control`"),
    ("proxy_cache_valid", With("any"), "errors other than 404 and 410 get no default lifetime"),
    ("proxy_cache_convert_head", Unless("on"), "tidegate also serves HEAD from a cached GET response"),
    ("proxy_cache_min_uses", Unless("1"), "tidegate does not count requests before it stores a response"),
    // Logs
    ("access_log", With("if=*"), ALL_LOGGED),
    ("*:set-log-level", With("silent"), ALL_LOGGED),
    ("log", When(has_own_target), MAIN_LOG),
];

/// The directives in [`KNOWN`] that make a difference only where a translator applies them. For
/// example, a location that stays with nginx keeps nginx's cache.
const ONLY_IF_APPLIED: &str = "maxconn cookie stick log http-request:set-src *_pass *_set_header \
    proxy_ssl_verify proxy_cache proxy_cache_valid mirror";

/// The notes for values whose translation differs in its escaping or for rare requests.
const INEXACT_VALUES: [&str; 6] =
    [NESTED_QUERY, RAW_PATH, ESCAPED_CAPTURE, SEPARATE_QUERY, WHOLE_LIST, LAST_ADDRESS];
const NESTED_QUERY: &str = "within a query, tidegate starts the client's query with `&` instead of \
    `?`, unless it directly follows the path";
const RAW_PATH: &str = "tidegate inserts the path as the client sent it, whereas `$uri` is decoded, \
    normalized and changed by `rewrite`";
const ESCAPED_CAPTURE: &str =
    "in a query, tidegate escapes the `&`, `=`, `+` and `;` of a capture differently from nginx";
const SEPARATE_QUERY: &str =
    "tidegate keeps the client's query as a query, whereas nginx makes it a part of the path";
const WHOLE_LIST: &str = "if the header that is read contains commas, tidegate copies all of it, \
    whereas HAProxy copies only the last item";
const LAST_ADDRESS: &str = "tidegate inserts the client's address, which comes from \
    X-Forwarded-For only if you list the proxy in front in `trusted_proxies`";

const TEMPLATES: &str = "return rewrite *redirect *_header *:set-header *:add-header";
const SERVERS: &str = "server server-template default-server";
// The meaning of a cipher list depends on the OpenSSL build.
const CLIENT_CIPHERS: &str = "the cipher list is not translated; tidegate accepts only AEAD suites \
    with forward secrecy, which `tls.cipher_suites` can restrict further";
const BACKEND_CIPHERS: &str = "the cipher list is not translated; tidegate offers backends only AEAD \
    suites with forward secrecy";
const OTHER_HASH: &str =
    "tidegate uses another hash, so a client may move to another server when you switch";
const TOKEN_BUCKET: &str = "a limit on this counter becomes a token bucket, which does not count \
    denied requests and can admit twice the limit in a client's first period";
const ONE_SPELLING: &str = "a route that sets or removes a header also removes its other spellings, \
    such as `a_b` for `a-b`";
const ALL_LOGGED: &str = "all requests are logged; use `access_log.skip`";
const FRONT_PROXY: &str = "this suggests a CDN or another proxy in front, whose X-Forwarded-* \
    headers tidegate does not accept by default; list that proxy in `trusted_proxies`";
pub(crate) const MAIN_LOG: &str = "this log is not written, because its entries go to standard \
    output; if a program such as fail2ban reads it, set the `access_log` of the node or of a route \
    to a file in /var/log/tidegate";

/// Returns the notes for a directive that a translator applies.
pub(crate) fn of(line: &Directive) -> Vec<Finding> {
    let name = line.name.replace(' ', ":");
    let is_in = |list, word: &&str| is_listed(list, &word.to_ascii_lowercase());
    let is_triggered = |trigger: &Trigger| match *trigger {
        Always => true,
        Unless(list) => !line.peek().iter().all(|word| is_in(list, word)),
        With(list) => line.peek().iter().any(|word| is_in(list, word)),
        Containing(list) => line.peek().iter().any(|word| contains_any(word, list)),
        InQuery(list) => queries(line).any(|query| contains_any(query, list)),
        When(test) => test(line),
    };
    let rows = KNOWN.iter().filter(|(names, ..)| is_listed(names, &name));
    rows.filter(|(_, trigger, _)| is_triggered(trigger))
        .map(|(.., note)| line.finding(note))
        .collect()
}

/// Returns the notes for the directives among `lines` that always take effect.
pub(crate) fn in_file(lines: &[&Directive]) -> Vec<Finding> {
    let is_applied = |line: &Directive| !is_listed(ONLY_IF_APPLIED, &line.name.replace(' ', ":"));
    let notes = lines.iter().filter(|line| is_applied(line)).flat_map(|line| of(line));
    notes.filter(|note| !is_inexact_value(note)).collect()
}

/// Whether a note describes an inexact value. Such a note appears only where a translator applies
/// the value, and `--keep-nginx` leaves the affected requests with nginx instead.
pub(crate) fn is_inexact_value(note: &Finding) -> bool {
    INEXACT_VALUES.contains(&note.message.as_str())
}

/// Returns a note for each of `lines` that suggests a proxy in front. They are the HTTP settings of
/// the sites in `file` whose routes do not pass that proxy's headers.
pub(crate) fn behind_proxy(lines: &[&Directive], file: &[&Directive]) -> Vec<Finding> {
    static PATTERNS: LazyLock<[Regex; 3]> = LazyLock::new(|| {
        [
            r"(\$http_|hdr[a-z_]*\()(x.forwarded|x.real.ip|cf.connecting)|forwardfor.* (except|if-none)",
            r"x-forwarded-proto:? https$",
            r"^option forwardfor|\$proxy_add_x_forwarded_for",
        ]
        .map(|pattern| Regex::new(pattern).expect("the expression is valid"))
    });
    let [reads_headers, claims_tls, appends_client] = &*PATTERNS;
    let texts: Vec<_> = lines
        .iter()
        .filter(|line| !is_listed("log_format log-format* *capture", &line.name))
        .map(|&line| {
            (line, format!("{} {}", line.name, line.peek().join(" ")).to_ascii_lowercase())
        })
        .collect();
    // A host that has no certificate may rely on a proxy for TLS.
    let may_lack_tls = !file.iter().any(|line| {
        line.name == "ssl_certificate" || (line.name == "bind" && line.peek().contains(&"ssl"))
    });
    let passes_scheme = !texts.iter().any(|(_, text)| text.contains("x-forwarded-proto"));
    let signs = texts.iter().filter(|(_, text)| {
        let needs_tls =
            claims_tls.is_match(text) || (passes_scheme && appends_client.is_match(text));
        reads_headers.is_match(text) || (may_lack_tls && needs_tls)
    });
    signs.map(|(line, _)| line.finding(FRONT_PROXY)).collect()
}

/// Whether an nginx directive rejects requests by closing the connection.
pub(crate) fn closes_connection(line: &Directive) -> bool {
    is_listed("return limit_req_status limit_conn_status", &line.name)
        && matches!(line.peek()[..], [status] | [status, ""] if is_listed("408 444 499", status))
}

fn contains_any(text: &str, list: &str) -> bool {
    let text = text.to_ascii_lowercase().replace("${", "$");
    list.split(' ').any(|entry| text.contains(entry))
}

/// Lists the text after the first `?` of each argument that has one.
fn queries(line: &Directive) -> impl Iterator<Item = &str> {
    line.peek().into_iter().filter_map(|word| Some(word.split_once('?')?.1))
}

fn has_own_target(log: &Directive) -> bool {
    log.peek().first().is_some_and(|target| !is_listed("global stdout stderr no", target))
}

fn limits_connections(server: &Directive) -> bool {
    server.peek().iter().any(|word| word.starts_with("max_conns=") && *word != "max_conns=0")
}

fn edits_name_with_underscore(line: &Directive) -> bool {
    line.peek().first().is_some_and(|name| name.contains('_'))
}

fn copies_list_item(line: &Directive) -> bool {
    let value = line.peek().get(1).unwrap_or(&"").to_ascii_lowercase().replace("req.", "");
    value.replace("%[hdr(host)]", "").replace("%[hdr(x-forwarded-for)]", "").contains("%[hdr(")
}

fn is_unanchored(line: &Directive) -> bool {
    line.peek().first().is_some_and(|regex| regex.starts_with('/') && regex.ends_with(".*)"))
}

fn is_redirect(line: &Directive) -> bool {
    line.name == "return"
        || line.peek().iter().any(|word| is_listed("redirect permanent http* $scheme*", word))
}

fn redirects_to_decoded_path(line: &Directive) -> bool {
    let mut paths = line.peek().into_iter().filter_map(|word| word.split('?').next());
    is_redirect(line) && paths.any(|path| contains_any(path, "$uri"))
}

/// Both proxies escape a capture alike only as the value of a parameter in a `rewrite`. The exception
/// is a capture of the whole path in a redirect, which becomes the unescaped `{path}`.
fn escapes_capture_differently(line: &Directive) -> bool {
    let regex = line.peek().first().map_or("", |regex| regex.trim_matches(['^', '$']));
    let are_values_alike =
        line.name == "rewrite" && !(is_redirect(line) && matches!(regex, "(.*)" | "/(.*)"));
    queries(line).flat_map(|query| query.split('&')).any(|parameter| {
        let name = parameter.split('=').next().unwrap_or_default();
        contains_any(if are_values_alike { name } else { parameter }, "$1 $2 $3 $4 $5 $6 $7 $8 $9")
    })
}

fn moves_query_into_path(rewrite: &Directive) -> bool {
    !is_redirect(rewrite) && contains_any(&rewrite.peek().concat(), "$request_uri $is_args")
}
