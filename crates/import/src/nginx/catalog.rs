//! Says of every nginx directive whether it is translated, ignored or reported.

use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;

/// Directives that are translated in `http`, `server` and `location` blocks.
const HTTP: &str = "add_header allow deny satisfy auth_basic auth_basic_user_file client_max_body_size \
    default_type error_page expires gzip gzip_types gzip_min_length limit_req limit_req_status proxy_cache \
    proxy_cache_valid proxy_redirect proxy_set_header grpc_set_header proxy_hide_header proxy_pass_header \
    proxy_connect_timeout grpc_connect_timeout proxy_read_timeout grpc_read_timeout proxy_next_upstream \
    proxy_next_upstream_tries proxy_ssl_verify proxy_ssl_trusted_certificate proxy_ssl_name \
    proxy_ssl_certificate proxy_ssl_certificate_key root alias access_log keepalive_timeout";
const LISTENER: &str = "ssl ssl_certificate ssl_certificate_key ssl_protocols ssl_verify_client \
    ssl_client_certificate ssl_crl set_real_ip_from real_ip_header real_ip_recursive \
    client_header_timeout large_client_header_buffers";
const STREAM: &str =
    "allow deny proxy_timeout proxy_connect_timeout proxy_protocol proxy_responses access_log";

/// Process settings, tuning, and definitions that matter only where another directive uses them.
const IGNORED: &str = "user pid daemon master_process worker_* events load_module env pcre_jit error_log \
    lock_file thread_pool timer_resolution log_* rewrite_log sendfile* tcp_* aio* directio *_hash_max_size \
    *_hash_bucket_size *_buffers *_buffer_size *_buffers_size *_buffering *_temp_path *_temp_file_size \
    *_temp_file_write_size open_file_cache* open_log_file_cache types index autoindex* server_tokens \
    keepalive_requests keepalive_disable keepalive_time reset_timedout_connection lingering_* \
    *send_timeout client_body_timeout *_socket_keepalive proxy_http_version gzip_* http2* \
    ssl_session_* ssl_ciphers ssl_prefer_server_ciphers ssl_dhparam ssl_ecdh_curve ssl_stapling_verify \
    proxy_ssl_server_name proxy_ssl_session_reuse proxy_cache_path proxy_cache_lock* \
    proxy_cache_revalidate resolver_timeout map geo split_clients limit_req_zone \
    limit_conn_zone *_log_level fastcgi_* uwsgi_* scgi_* absolute_redirect port_in_redirect \
    chunked_transfer_encoding underscores_in_headers ssl_trusted_certificate";

/// Directives that disable the cache of their routes, which `proxy` reports.
pub(super) const CACHE_CONDITIONS: [&str; 3] =
    ["proxy_cache_key", "proxy_cache_bypass", "proxy_no_cache"];

pub(super) const KEEP_NGINX: &str =
    "tidegate does not serve files or FastCGI; keep nginx as a backend for this location";

/// Directives that do not restrict access, and do nothing if they are `off`.
const REPORTED: [(&str, &str); 11] = [
    ("recursive_error_pages", "use `error_pages`, which applies only to tidegate's own errors"),
    ("proxy_intercept_errors", "backend errors pass unchanged; serve error pages from the backend"),
    ("resolver", "tidegate uses /etc/resolv.conf; make sure that it resolves the backends"),
    ("ssl_stapling*", "tidegate does not fetch OCSP responses; put one in `tls.ocsp`"),
    ("sub_filter* charset* ssi", "tidegate does not edit content; do this in the backend"),
    ("proxy_cache_* proxy_ignore_headers", "has no exact equivalent; see the keys of `cache`"),
    ("proxy_cookie_* more_*_headers", "use `response_headers`"),
    (
        "limit_conn limit_conn_status",
        "use `connection_limit`, which counts per route rather than per zone",
    ),
    ("limit_rate*", "use `bandwidth_limit`, which counts per client"),
    ("brotli*", "add `br` to `compression.algorithms`"),
    (
        "server_name_in_redirect etag mail rtmp ssl_early_data proxy_next_upstream_timeout",
        "has no equivalent; keep nginx if you need it",
    ),
];

#[derive(Clone, Copy)]
pub(super) enum Context {
    Main,
    Http,
    Server,
    Location,
    Stream,
    StreamServer,
}

/// Whether a block is a location that only serves one HTML file.
pub(super) fn is_page(block: &Directive) -> bool {
    matches!(block.words()[..], ["=", uri] if uri.ends_with(".html"))
        && block.block.iter().all(|inner| is_listed("root internal access_log", &inner.name))
}

/// Reports the untranslated directives of a block, and returns the first that might restrict access.
pub(super) fn review(block: &Directive, context: Context, output: &mut Output) -> Option<Finding> {
    let translated: &[&str] = match context {
        Context::Main => &["http stream"],
        Context::Http => &["server upstream", HTTP, LISTENER],
        Context::Server => &["listen server_name location return rewrite if set", HTTP, LISTENER],
        Context::Location => &["location proxy_pass grpc_pass return rewrite if set", HTTP],
        Context::Stream => &["server upstream", STREAM, LISTENER],
        Context::StreamServer => &["listen proxy_pass", STREAM, LISTENER],
    };
    let mut blocker = None;
    for directive in &block.block {
        let name = directive.name.as_str();
        // Docker puts its own name server into /etc/resolv.conf.
        let is_default = matches!(
            (name, directive.arg(0)),
            ("resolver", "127.0.0.11")
                | ("proxy_pass_request_headers" | "merge_slashes" | "ignore_invalid_headers", "on")
        );
        if translated.iter().any(|list| is_listed(list, name))
            || is_default
            || (name == "internal" && is_page(block))
            || is_listed(IGNORED, name)
            || CACHE_CONDITIONS.contains(&name)
        {
            continue;
        }
        if let Some((_, advice)) = REPORTED.iter().find(|(list, _)| is_listed(list, name)) {
            if directive.arg(0) != "off" {
                output.report(directive.finding(advice));
            }
            continue;
        }
        let finding = match name {
            "include" => directive.finding(format_args!(
                "cannot read {}; import the output of `nginx -T`",
                directive.arg(0)
            )),
            "internal" => directive.finding(
                "tidegate has no internal redirects and does not follow `X-Accel-Redirect`; keep nginx as a backend for the locations that lead here",
            ),
            "try_files" => directive.finding(KEEP_NGINX),
            "auth_request" | "auth_request_set" => directive.unsupported("auth.forward"),
            "limit_except" => directive.unsupported("match.method"),
            "ssl_preread" => directive.unsupported("tls.routes"),
            "stub_status" => directive.finding("use `tidegate rules` or the metrics"),
            _ => directive.unknown(),
        };
        output.report(finding.clone());
        blocker.get_or_insert(finding);
    }
    blocker
}
