//! The hints for the section of one feature.

use super::{REDIRECT_TO_HTTPS, Table};

pub(super) const ACCESS_LOG: Table = &[
    (
        "filters status status_codes min_duration dontlog_normal",
        "write `only: { status: 400-599, slower_than: 1s }`",
    ),
    ("syslog", "write `output: syslog://10.0.0.9:514`"),
    ("fields log_format", "write `add_fields: { tenant: \"{header:X-Tenant}\" }`"),
    ("if exclude", "write `skip: [{ path: /healthz }]`"),
];

pub(super) const BACKEND: Table = &[
    ("upstream", "replace `backends:` with `upstream: NAME`; for several, use a route's `groups:`"),
    ("server host ip port url", "write `address: \"10.0.0.1:8080\"`"),
    (
        "check inter rise fall",
        "backends are checked by default; set `health_check:` next to `backends:`",
    ),
    (
        "max_fails fail_timeout",
        "write `outlier: { failures: 3, eject_for: 30s }` next to `backends:`",
    ),
    ("send_proxy send_proxy_v2", "write `proxy_protocol: { send: v2 }` in the rule"),
    ("down disabled", "write `weight: 0`"),
    ("ssl", "start the address with `https://`, or add `tls:`"),
];

pub(super) const TLS: Table = &[
    ("auto automatic letsencrypt cert_resolver", "write `acme: { domains: [example.com] }`"),
    ("passthrough", "write `mode: passthrough`"),
    ("redirect", REDIRECT_TO_HTTPS),
    ("sni", "write `certificates:` with a `server_name` for each certificate"),
    ("max_version", "remove it; only `min_version` can be set"),
];

pub(super) const BACKEND_TLS: Table = &[(
    "verify",
    "certificates are verified by default; set `ca` for a private CA, or \
         `insecure_skip_verify: true`",
)];

pub(super) const HEALTH_CHECK: Table = &[
    (
        "http http_get http_health_check httpchk scheme",
        "write `type: http` and `path: /healthz`; for HTTPS, add `tls: true`",
    ),
    ("passive", "write `outlier: { failures: 3, eject_for: 30s }` next to `health_check:`"),
    ("enabled disabled", "remove it; backends are checked unless you write `type: none`"),
    (
        "retries",
        "write `fall: 3` for the number of failed checks; `retries` for requests belongs next to \
         `health_check:`",
    ),
    ("follow_redirects", "remove it; to accept a redirect, include its status in `expect_status`"),
];

pub(super) const RETRIES: Table = &[(
    "count max tries max_attempts max_retries num_retries",
    "write `attempts: 3`, which counts the first attempt",
)];

pub(super) const RATE_LIMIT: Table = &[
    ("zone", "remove it; to share a limit between routes, use `shared_limits`"),
    ("nodelay", "remove it; requests are delayed only with `action: delay`"),
    ("per_ip per_client", "remove it; each client has its own limit by default"),
    ("requests_per_minute rpm", "write `limit: 100` and `window: 1m`"),
    ("requests_per_hour", "write `limit: 100` and `window: 1h`"),
];

pub(super) const CACHE: Table = &[
    (
        "path dir zone keys_zone inactive",
        "remove it; the cache is in memory, and `max_size` limits it",
    ),
    ("key", "remove it; `ignore_query` and the response's Vary header adjust the cache key"),
    ("bypass no_cache exclude", "write `cache: false` in the routes that must not be cached"),
];

pub(super) const COMPRESSION: Table =
    &[("level gzip_comp_level", "remove it; the compression level cannot be set")];

pub(super) const STICKY: Table = &[
    ("http_only", "remove it; the cookie always has HttpOnly"),
    ("enabled", "remove it; the section itself enables sticky sessions"),
];

pub(super) const CIRCUIT_BREAKER: Table = &[
    ("max_connections", "write `backend_connection_limit: 100` next to `circuit_breaker:`"),
    ("max_pending_requests", "write `backend_queue: { size: 100 }` next to `circuit_breaker:`"),
];

pub(super) const AUTH: Table = &[
    ("user username password", "write `basic: FILE` with an htpasswd file"),
    ("type", "remove it; `basic`, `jwt`, `api_keys` or `forward` selects the method"),
];

pub(super) const LOG: Table = &[(
    "file path output",
    "remove it; this log goes to standard error, and `access_log` can write requests to a \
         file",
)];
