//! Hints for directives of nginx, HAProxy, Caddy and Traefik whose equivalent needs more than
//! another key name.

/// The hint for the unknown key `name` in the section at `field`.
pub(super) fn hint(name: &str, field: &str) -> Option<&'static str> {
    let keys: Vec<_> = field.split('.').filter_map(|step| step.split('[').next()).collect();
    let tables: &[Table] = match keys[..] {
        [""] => &[TOP_LEVEL],
        ["access_log"] => &[ACCESS_LOG],
        ["upstreams"] => &[UPSTREAM, POOL],
        ["rules"] => &[RULE, TARGET, REQUESTS, POOL],
        ["rules", "routes"] => &[ROUTE, TARGET, REQUESTS, POOL],
        ["rules", "routes", "routes"] => &[NESTED_ROUTE, ROUTE, TARGET, REQUESTS, POOL],
        ["rules", "routes", .., "match"] => &[ROUTE],
        ["rules", "routes", .., "groups"] => &[GROUP, TARGET],
        [.., "backends"] => &[BACKEND],
        _ => &[],
    };
    let mut entries = tables.iter().copied().flatten();
    let entry = entries.find(|(names, _)| names.split(' ').any(|key| is_spelling_of(name, key)));
    entry.map(|(_, hint)| *hint)
}

/// Ignores case and word separators, because Traefik writes `basicAuth` for Caddy's `basic_auth`.
fn is_spelling_of(name: &str, directive: &str) -> bool {
    name.replace(['_', '-', ' '], "").eq_ignore_ascii_case(&directive.replace('_', ""))
}

/// The hint for the scalar `text` at `field`, where tidegate expects a section.
pub(super) fn scalar_hint(text: &str, field: &str) -> Option<String> {
    let hint = match field.rsplit('.').next()? {
        "retries" => {
            let attempts = text.parse::<u32>().ok()?.saturating_add(1).min(10);
            return Some(format!(
                "write `retries: {{ attempts: {attempts} }}`, which counts the first attempt; a TCP \
                 rule uses `connect_attempts`"
            ));
        }
        "proxy_protocol" => {
            "write `proxy_protocol: { send: v2 }` for backends, or `{ accept: true }` for clients"
        }
        "health_check" if text.starts_with('/') => {
            "write `health_check: { type: http, path: /healthz }`"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// Directives, separated by spaces, and their hint.
type Table = &'static [(&'static str, &'static str)];

const NESTED_ROUTE: Table = &[(
    "routes",
    "routes can be nested only one level deep; move these routes up, and add this route's `match` to them, with its `auth`, `access` and limits",
)];

const TOP_LEVEL: Table = &[
    ("timeout timeouts headers middlewares", "write this setting in a rule or route"),
    (
        "upstream backend services clusters",
        "write `upstreams: [{ name: app, backends: [\"10.0.0.1:8080\"] }]`, and `upstream: app` in a rule",
    ),
    (
        "http server servers frontend frontends listeners",
        "write `rules:` with one rule per port; for HTTP, add `protocol: http` and one route per site",
    ),
    ("defaults", "write these settings in each rule or upstream; YAML anchors can share them"),
    ("global", "write these settings at the top level"),
    ("log_format", "write `format` or `add_fields` in `access_log:`"),
];

const ACCESS_LOG: Table = &[
    (
        "filters status status_codes min_duration dontlog_normal",
        "write `only: { status: 400-599, slower_than: 1s }`",
    ),
    ("syslog", "write `output: syslog://10.0.0.9:514`"),
    ("fields log_format", "write `add_fields: { tenant: \"{header:X-Tenant}\" }`"),
    ("if exclude", "write `skip: [{ path: /healthz }]`"),
];

const UPSTREAM: Table = &[
    ("timeout timeouts", "write `connect_timeout: 5s`; other timeouts belong to the rule or route"),
    ("protocol mode", "move it to the rules that use this upstream"),
    (
        "headers hash_by retries sticky rate_limit cache request_headers response_headers",
        "move it to the rules that use this upstream, or to their routes",
    ),
];

const RULE: Table = &[
    ("log logging httplog", "write `access_log: stdout` at the top level"),
    (
        "server_name server_names host hosts hostname domain domains",
        "write `protocol: http` and `routes: [{ match: { host: example.com }, upstream: app }]`",
    ),
    (
        "location locations handle path path_prefix acl use_backend",
        "write `protocol: http` and `routes: [{ match: { path_prefix: /api }, upstream: app }]`",
    ),
    (
        "return",
        "write `protocol: http` and `routes: [{ redirect: \"https://{host}{path}{query}\" }]`",
    ),
    ("ssl ssl_certificate ssl_certificate_key crt cert", "write `tls: { cert: FILE, key: FILE }`"),
    ("send_proxy", "write `proxy_protocol: { send: v1 }`"),
    ("send_proxy_v2", "write `proxy_protocol: { send: v2 }`"),
    ("accept_proxy", "write `proxy_protocol: { accept: true }`, and set `trusted_proxies`"),
    ("acme cert_resolver", "write `tls: { acme: { domains: [example.com] } }`"),
    ("proxy_timeout timeout_client timeout_tunnel", "write `idle_timeout: 10m`"),
    ("keepalive_timeout", "write `http: { keep_alive: 75s }`"),
    ("quic h3 alt_svc", "write `http3: true`"),
    ("real_ip_header", "use `client_ip_header`, or `trusted_proxies` for X-Forwarded-For"),
    ("set_real_ip_from", "write `trusted_proxies:` at the top level"),
    ("forwardfor", "remove it; a rule with `protocol: http` sets X-Forwarded-For"),
];

const ROUTE: Table = &[
    ("send_proxy", "write `proxy_protocol: { send: v1 }` in the rule, where it affects all routes"),
    (
        "send_proxy_v2",
        "write `proxy_protocol: { send: v2 }` in the rule, where it affects all routes",
    ),
    ("ssl", "write `tls:` in the rule for clients, or start a backend's address with `https://`"),
    ("log logging", "write `access_log: stdout`"),
    (
        "server_name server_names host hostname domain domains",
        "write `match: { host: example.com }`",
    ),
    (
        "require",
        "it applies to a whole rule; for one route, write `match: { headers: { NAME: VALUE } }`",
    ),
    ("location path_beg acl", "write `match: { path_prefix: /api }`"),
    (
        "locations routes",
        "list the locations under the site's `routes:`, each with `path_prefix` in `match:`",
    ),
    ("return", "write `respond: 404` or `redirect: URL` in the route"),
];

const TARGET: Table = &[(
    "proxy_pass reverse_proxy default_backend use_backend upstreams",
    "write `backends: [\"10.0.0.1:8080\"]`, or `upstream: app` for an entry of the top-level \
     `upstreams:`; an HTTP rule also needs `protocol: http`",
)];

const REQUESTS: Table = &[
    (
        "access_log",
        "set it at the top level or on a route; to omit requests, write `access_log: off` on their route",
    ),
    (
        "header headers set_header set_headers add_headers custom_headers",
        "write `response_headers: { set: { X-Name: value } }` for clients, or `request_headers` for \
         backends; to route by a header, use a route's `match`",
    ),
    (
        "timeout timeouts",
        "write `http: { first_byte_timeout: 60s }` for a slow HTTP backend; see also \
         `connect_timeout` and the rule's `idle_timeout`",
    ),
    (
        "basic_auth auth_basic auth_basic_user_file htpasswd",
        "write `auth: { basic: FILE }` with an htpasswd file",
    ),
    ("forward_auth auth_request", "write `auth: { forward: \"http://10.0.0.5:9091/verify\" }`"),
    (
        "deny blacklist denylist blocklist",
        "write `access: { deny: [192.0.2.0/24] }`; to deny all other clients, list only `allow` in \
         `access`, and to deny everyone, use a route with `respond: 403`",
    ),
    (
        "whitelist allowlist ip_allow_list ip_white_list source_range",
        "write `access: { allow: [10.0.0.0/8] }`",
    ),
    (
        "tries max_retries lb_retries redispatch proxy_next_upstream proxy_next_upstream_tries",
        "write `retries: { attempts: 3 }`, which counts the first attempt; a TCP rule uses `connect_attempts`",
    ),
    ("cookie affinity", "write `sticky: cookie`"),
    ("handle_path", "write `strip_prefix: /api` in a route that matches this prefix"),
    ("websocket websockets", "remove it; HTTP rules forward WebSockets by default"),
    (
        "middleware middlewares",
        "write each feature directly here, such as `auth`, `rate_limit` or `compression`",
    ),
    (
        "proxy_set_header header_up custom_request_headers",
        "write `request_headers: { set: { X-Name: value } }`",
    ),
    (
        "add_header header_down custom_response_headers",
        "write `response_headers: { add: { X-Name: value } }`",
    ),
    ("proxy_hide_header", "write `response_headers: { remove: [X-Name] }`"),
    ("proxy_redirect", "write `replace` in `response_headers:`"),
    ("proxy_cookie_path", "write `rewrite_responses: true` next to `strip_prefix`"),
    ("proxy_cookie_flags", "write `response_headers: { cookie_flags: [Secure, HttpOnly] }`"),
    ("proxy_cache proxy_cache_valid", "write `cache: { default_ttl: { 200: 1h, 404: 10s } }`"),
    ("proxy_cache_lock_timeout", "write `cache: { wait_timeout: 5s }`"),
    ("client_max_body_size max_body_size request_body", "write `http: { max_body: 10MiB }`"),
    (
        "proxy_read_timeout timeout_server read_timeout response_timeout response_header_timeout",
        "write `http: { first_byte_timeout: 60s }`",
    ),
    ("limit_req", "write `rate_limit: { requests_per_second: 10 }`"),
    ("limit_conn", "write `connection_limit: { per_client: 10 }`"),
    ("gzip encode compress", "write `compression: true`"),
    ("root alias try_files", "tidegate does not serve files; add a web server as a backend"),
];

const POOL: Table = &[
    ("least_conn", "write `balance: least_connections`"),
    ("lb_policy algorithm strategy", "write `balance: least_connections`, or another policy"),
    ("ip_hash", "write `balance: consistent_hash`"),
    ("hash", "write `balance: consistent_hash`, and select the key with `hash_by`"),
    ("httpchk check health_uri", "write `health_check: { type: http, path: /healthz }`"),
    ("proxy_connect_timeout timeout_connect dial_timeout", "write `connect_timeout: 5s`"),
    ("keepalive", "remove it; HTTP rules reuse backend connections by default"),
];

const GROUP: Table = &[(
    "name",
    "a group is named after its upstream; move the name and the backends to the top-level \
     `upstreams:`, and write `upstream: NAME` here",
)];

const BACKEND: Table = &[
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
