//! Says of every nginx directive whether it is translated, ignored or reported.

use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;

/// Directives that are translated in `http`, `server` and `location` blocks.
const HTTP: &str = "add_header allow deny satisfy auth_basic auth_basic_user_file client_max_body_size \
    default_type error_page expires gzip gzip_types gzip_min_length limit_req limit_req_status proxy_cache \
    proxy_cache_valid proxy_redirect proxy_set_header grpc_set_header proxy_hide_header proxy_pass_header \
    proxy_connect_timeout grpc_connect_timeout proxy_read_timeout grpc_read_timeout proxy_next_upstream \
    proxy_next_upstream_tries proxy_ssl_verify proxy_ssl_trusted_certificate proxy_ssl_name \
    proxy_ssl_certificate proxy_ssl_certificate_key root alias access_log keepalive_timeout \
    charset charset_types mirror mirror_request_body proxy_request_buffering proxy_cache_use_stale \
    proxy_cache_key proxy_cache_bypass proxy_no_cache limit_req_dry_run resolver try_files \
    proxy_http_version proxy_ssl_server_name";
const LISTENER: &str = "ssl ssl_certificate ssl_certificate_key ssl_protocols ssl_verify_client \
    ssl_client_certificate ssl_crl set_real_ip_from real_ip_header real_ip_recursive \
    client_header_timeout large_client_header_buffers";
const STREAM: &str = "allow deny proxy_timeout proxy_connect_timeout proxy_protocol proxy_responses access_log \
    proxy_next_upstream proxy_next_upstream_tries resolver proxy_ssl_server_name";

/// Process settings, tuning, and definitions that matter only where another directive uses them.
/// `differences` has the notes for the values that are not harmless.
const IGNORED: &str = "user pid daemon master_process worker_* events load_module env pcre_jit error_log \
    lock_file thread_pool timer_resolution log_format log_not_found log_subrequest \
    rewrite_log sendfile* tcp_* aio* directio *_hash_max_size \
    *_hash_bucket_size *_buffers *_buffer_size *_buffers_size *_buffering *_temp_path *_temp_file_size \
    *_temp_file_write_size open_file_cache* open_log_file_cache types index autoindex* server_tokens \
    keepalive_requests keepalive_disable keepalive_time reset_timedout_connection lingering_* \
    *send_timeout client_body_timeout *_socket_keepalive gzip_* http2* \
    ssl_session_* ssl_ciphers ssl_prefer_server_ciphers ssl_dhparam ssl_ecdh_curve ssl_stapling_verify \
    proxy_ssl_session_reuse proxy_cache_path proxy_cache_lock* \
    proxy_cache_revalidate resolver_timeout map geo split_clients limit_req_zone \
    limit_conn_zone *_log_level fastcgi_* uwsgi_* scgi_* absolute_redirect port_in_redirect \
    chunked_transfer_encoding underscores_in_headers ssl_trusted_certificate ssl_stapling* \
    etag if_modified_since msie_* max_ranges read_ahead postpone_output *send_lowat *_pool_size \
    directio_alignment client_body_in_* uninitialized_variable_warn charset_map http3* quic_* \
    proxy_cache_background_update proxy_cache_min_uses proxy_cache_convert_head proxy_ssl_ciphers \
    brotli_static random_index mp4* flv working_directory debug_points proxy_half_close \
    ssl_early_data proxy_ssl_protocols proxy_next_upstream_timeout";

pub(super) const REAL_IP: &str = "set_real_ip_from real_ip_header real_ip_recursive";

pub(super) const KEEP_NGINX: &str =
    "tidegate does not serve files or FastCGI; import with `--keep-nginx FILE`";

/// Directives that do not restrict access, and do nothing if they are `off`.
const REPORTED: [(&str, &str); 12] = [
    ("recursive_error_pages", "use `error_pages`, which applies only to tidegate's own errors"),
    ("proxy_intercept_errors", "backend errors pass unchanged; serve error pages from the backend"),
    ("gunzip", "tidegate does not decompress responses; let the backend honor `Accept-Encoding`"),
    ("otel_* opentracing* opentelemetry*", "use `tracing`"),
    ("grpc_next_upstream*", "use `retries`"),
    (
        "sub_filter* subs_filter* *_charset ssi* add_before_body add_after_body addition_types pagespeed",
        "tidegate does not edit content; do this in the backend",
    ),
    (
        "proxy_cache_* proxy_ignore_headers proxy_store* proxy_force_ranges slice",
        "has no exact equivalent; see the keys of `cache`",
    ),
    (
        "proxy_cookie_* more_set_headers more_clear_headers grpc_hide_header grpc_pass_header",
        "use `response_headers`",
    ),
    (
        "limit_conn limit_conn_status",
        "use `connection_limit`, which counts per route rather than per zone",
    ),
    (
        "*limit_rate limit_rate_after proxy_upload_rate proxy_download_rate",
        "use `bandwidth_limit`, which counts per client",
    ),
    ("brotli* zstd*", "add the encoding to `compression.algorithms`"),
    (
        "server_name_in_redirect mail rtmp add_trailer userid* proxy_ignore_client_abort proxy_bind \
         geoip* *_browser *_browser_value status_zone vhost_traffic_status_zone fancyindex*",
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
    matches!(block.peek()[..], ["=", uri] if uri.ends_with(".html"))
        && block.block.iter().all(|inner| is_listed("root internal access_log", &inner.name))
}

/// Whether a directive includes one of the parameter files that nginx's packages install.
pub(super) fn includes_stock_parameters(directive: &Directive) -> bool {
    const FILES: &str = "fastcgi_params fastcgi.conf fastcgi-php.conf uwsgi_params scgi_params";
    directive.name == "include"
        && directive.arg(0).rsplit('/').next().is_some_and(|file| is_listed(FILES, file))
}

/// Whether the translation of a listener accounts for the TLS directive `name`.
pub(super) fn is_known_tls_setting(name: &str) -> bool {
    is_listed(LISTENER, name) || is_listed(IGNORED, name)
}

/// The first untranslated directive of each kind in a block.
#[derive(Default)]
pub(super) struct Review {
    /// A directive that might restrict access.
    pub(super) blocker: Option<Finding>,
    /// A directive that cannot restrict access.
    pub(super) omission: Option<Finding>,
}

/// Reports the untranslated directives of a block.
pub(super) fn review(block: &Directive, context: Context, output: &mut Output) -> Review {
    let translated: &[&str] = match context {
        Context::Main => &["http stream"],
        Context::Http => &["server upstream", HTTP, LISTENER],
        Context::Server => &["listen server_name location return rewrite if set", HTTP, LISTENER],
        Context::Location => {
            &["location proxy_pass grpc_pass return rewrite if set stub_status internal", HTTP]
        }
        Context::Stream => &["server upstream", STREAM, LISTENER],
        Context::StreamServer => &["listen proxy_pass", STREAM, LISTENER],
    };
    let mut review = Review::default();
    for directive in &block.block {
        let name = directive.name.as_str();
        let words = directive.peek();
        let is_default = match words[..] {
            ["on"] => is_listed("proxy_pass_request_* merge_slashes ignore_invalid_headers", name),
            ["off"] => is_listed("disable_symlinks ssl_reject_handshake ssl_preread", name),
            [file] => name == "include" && file.ends_with("mime.types"),
            _ => false,
        };
        if translated.iter().any(|list| is_listed(list, name))
            || is_default
            || is_listed(IGNORED, name)
            || includes_stock_parameters(directive)
        {
            continue;
        }
        if let Some((_, advice)) = REPORTED.iter().find(|(list, _)| is_listed(list, name)) {
            if words != ["off"] {
                output.report(directive.finding(advice));
                review.omission.get_or_insert_with(|| directive.finding(advice));
            }
            continue;
        }
        let finding = match name {
            "include" => directive.finding("cannot be read; import the output of `nginx -T`"),
            "auth_request" | "auth_request_set" => directive.unsupported("auth.forward"),
            "limit_except" => directive.unsupported("match.method"),
            "ssl_preread" => directive.unsupported("tls.routes"),
            _ if is_listed(REAL_IP, name) => directive.finding("tidegate determines the client's address before it selects a route; move the real IP directives to the server"),
            _ => directive.unknown(),
        };
        output.report(finding.clone());
        review.blocker.get_or_insert(finding);
    }
    review
}
