//! HTTP rules: plans and error messages.

mod auth;
mod block;
mod cache;
mod compression;
mod cors;
mod errors;
mod header_keys;
mod http3;
mod inherited;
mod jwt;
mod matches;
mod nested;
mod oidc;
mod pages;
mod rewrites;
mod silent_settings;
mod sites;
mod sticky;

use std::sync::Arc;

use tidegate_base::common::Ratio;
use tidegate_http::compression::CompressionPlan;
use tidegate_http::forward::ForwardedHeaders;
use tidegate_http::retry::{RetryPlan, RetryableMethods};
use tidegate_proxy::plan::http_plan::{
    Group, HeaderEdits, HttpOptions, HttpPlan, PathMatch, RouteAction, RouteMatch, RoutePlan,
};
use tidegate_proxy::upstream::BackendProtocol;

use super::*;

fn parse_http(text: &str, dir: &Path) -> Result<Loaded, ConfigErrors> {
    parse(text, "lb.yaml", dir)
}

/// An HTTP rule with the lines in `extra` appended, starting at line 5.
fn http_rule(extra: &str) -> String {
    let extra: String = extra.lines().map(|line| format!("    {line}\n")).collect();
    format!("rules:\n  - name: web\n    listen: \"127.0.0.1:8080\"\n    protocol: http\n{extra}")
}

#[track_caller]
fn load_rule(extra: &str) -> Loaded {
    let text = http_rule(extra);
    parse_http(&text, Path::new("/nowhere")).unwrap_or_else(|errors| panic!("{text}\n{errors}"))
}

#[track_caller]
fn plan(extra: &str) -> HttpPlan {
    load_rule(extra).plan.rules[0].http.clone().expect("an HTTP rule")
}

/// The route that is written as `text` in a list.
#[track_caller]
fn route(text: &str) -> RoutePlan {
    plan(&format!("routes: [{{ {text} }}]")).routes.remove(0)
}

/// `alice` with the password `secret`.
pub(super) const USERS: &str =
    "alice:$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq\n";

/// The example from the design document, verbatim.
const DESIGN_EXAMPLE: &str = r#"
rules:
  - name: web
    listen: "0.0.0.0:8080"
    protocol: http                # · tcp
    balance: peak_ewma            # joins the others, in http rules
    backends: ["127.0.0.1:8081"]  # for what no route takes; without them: 404
    rate_limit:
      requests_per_second: 100    # requests, in an http rule
      key: "header:X-Api-Key"     # also client | rule | identity; a request without it counts by address.
    routes:
      - name: api                 # · made from its match; unique in the rule. Limits, health, load, metrics and commands (`--route`) know the route by it
        match: { host: "*.example.com", path_prefix: /apiA, path: /exact, path_regex: "^/v[0-9]+/", method: [GET], headers: { x-canary: "1" } }
        backends: ["127.0.0.1:8081"]             # or groups: [{ weight: 90, backends: […] }, { weight: 10, backends: […] }]
        strip_prefix: /apiA
        rewrite_prefix: /
        request_headers:  { set: {}, add: {}, remove: [] }
        response_headers: { set: {}, add: {}, remove: [] }
        redirect: { to: "https://{host}{path}{query}", status: 308 }   # {scheme} {host} {path} {query} {client} {identity} {request_id}, in header values too
        respond: { status: 200, body: "ok" }
        # health_check, balance, rate_limit, connection and bandwidth limits, access, authorization, retries, circuit_breaker, sticky, auth, compression
    http: { path: as_is, backend_reuse: idle, backend_protocol: h1, max_body: 100MiB, header_timeout: 10s, request_timeout: 0s, first_byte_timeout: 60s, keep_alive: 75s, max_header: 32KiB, allow_methods: [] }
                                  # · as shown; path: as_is | normalize; backend_reuse: idle | never; backend_protocol: h1 | h2 | auto
    retries: { on: [connect, refused, "502", "503", "504"], attempts: 2, per_try_timeout: 5s, budget: 20%, methods: idempotent }
    circuit_breaker: { failures: 5, open_for: 10s, max_requests: 1024 }
    sticky: { by: cookie, name: tg, ttl: 1h }    # cookie | client | "header:NAME"
    auth: { basic: ./htpasswd }                  # or { forward: "http://127.0.0.1:9091/verify" }
    compression: { enabled: true, algorithms: [zstd, br, gzip], min_size: 1KiB }
    tls: { cert: a.crt, key: a.key }             # alpn in http rules · [http/1.1], with HTTP/2 [h2, http/1.1]
"#;

/// A rule with every supported key, and a separate route for each alternative.
pub(super) const EVERY_KEY: &str = r#"
rules:
  - name: web
    listen: "0.0.0.0:8080"
    protocol: http
    backends: ["127.0.0.1:8081"]
    backend_connection_limit: { limit: 500, adaptive: true }
    rate_limit:
      - { requests_per_second: 100 }
      - { limit: 1000, window: 1h }
      - { requests_per_second: 5000, key: rule }
    routes:
      - name: api
        match: { host: "*.Example.com", path_prefix: /apiA, method: [POST, GET], headers: { X-Canary: 1 } }
        groups: [{ weight: 90, backends: ["127.0.0.1:8081"] }, { weight: 10, backends: ["127.0.0.1:8082"] }]
        strip_prefix: /apiA
        rewrite_prefix: /
        request_headers: { set: { X-From: "{client}" }, add: { Via-Too: a }, remove: [X-Secret] }
        response_headers: { remove: Server }
        balance: random
        health_check: { type: http, path: /healthz }
        outlier: { failures: 3 }
        panic_threshold: 20%
        slow_start: 5s
        connect_timeout: 1s
        connect_attempts: 2
        backend_connection_limit: { limit: 7, scope: cluster }
        backend_queue: { size: 5 }
        rate_limit: { requests_per_second: 10 }
        connection_limit: { total: 9, scope: cluster, queue: { size: 7 } }
        bandwidth_limit: { client: { download_per_sec: 1KiB }, backend: { upload_per_sec: 1MiB } }
        access: { allow: ["10.0.0.0/8"] }
        retries: { on: [refused, 5xx, 429], attempts: 3, per_try_timeout: 500ms, budget: 10%, methods: [GET, POST] }
        http: { path: normalize, backend_reuse: never, backend_protocol: h2, max_body: 0, request_timeout: 5s, first_byte_timeout: 1s, forwarded_headers: [] }
      - match: { path: /exact }
        redirect: { to: "https://{host}{path}{query}" }
      - match: { path_regex: "^/v[0-9]+/", method: GET }
        respond: { status: 503, body: later, content_type: text/html }
    http: { max_body: 1MiB, backend_protocol: auto, header_timeout: 5s, keep_alive: 30s, max_streams: 100, max_header: 16KiB, allow_methods: TRACE, forwarded_headers: [via, X-Forwarded-For] }
cluster: {}
"#;

#[test]
fn design_example_loads_without_its_conflicting_keys() {
    let dir = tempfile::tempdir().unwrap();
    certs::write(&dir.path().join("a"), &["*.example.com"]);
    std::fs::write(dir.path().join("htpasswd"), USERS).unwrap();
    let errors = parse_http(DESIGN_EXAMPLE, dir.path()).unwrap_err();
    let messages: Vec<_> =
        errors.iter().map(|error| format!("{}: {}", error.field, error.message)).collect();
    let expected = [
        "routes[0].match.path_prefix: cannot be combined with `path`",
        "routes[0].respond: cannot be combined with `backends`",
    ];
    assert_eq!(messages, expected.map(|error| format!("rules[0].{error}")), "{errors}");

    let valid_text: String = DESIGN_EXAMPLE
        .lines()
        .filter(|line| {
            let key = line.trim_start().split(':').next().unwrap_or_default();
            !["redirect", "respond", "auth"].contains(&key)
        })
        .map(|line| line.replace("path: /exact, path_regex: \"^/v[0-9]+/\", ", "") + "\n")
        .collect();
    let loaded = parse_http(&valid_text, dir.path()).unwrap_or_else(|errors| panic!("{errors}"));
    let warning_fields: Vec<_> = loaded.warnings.iter().map(|warning| &*warning.field).collect();
    assert_eq!(warning_fields, ["rules[0].circuit_breaker"], "it has one backend");
    let rule = &loaded.plan.rules[0];
    let http = rule.http.as_ref().unwrap();
    let retries = http.options.retries.as_deref().expect("it has retries");
    let per_try_timeout = Duration::from_secs(5);
    assert_eq!(*retries, RetryPlan { per_try_timeout, ..RetryPlan::default() });
    let sticky = plan("backends: [\"b:1\"]\nsticky: { ttl: 1h }").options.sticky.clone();
    assert_eq!(http.options.compression.as_deref(), Some(&CompressionPlan::default()));
    let options = HttpOptions { retries: None, compression: None, ..(*http.options).clone() };
    let defaults = HttpOptions { sticky, resends_after_reset: false, ..HttpOptions::default() };
    assert_eq!(options, defaults, "the example shows the defaults");
    assert_eq!(http.routes[0].name, "api");
    let tidegate_net::tls::TlsMode::Terminate(tls) = &rule.tls.as_ref().unwrap().mode else {
        panic!("expected TLS termination")
    };
    assert_eq!(tls.alpn, [&b"h2"[..], b"http/1.1", b"http/1.0"]);
}

#[test]
fn every_key_reaches_the_plan() {
    let Loaded { plan, warnings, .. } =
        parse_http(EVERY_KEY, Path::new("/nowhere")).unwrap_or_else(|errors| panic!("{errors}"));
    // The protocol is `auto`, but no backend uses TLS.
    let warning_fields: Vec<_> = warnings.iter().map(|warning| &*warning.field).collect();
    assert_eq!(warning_fields, ["rules[0].http.backend_protocol"]);
    let rule = &plan.rules[0];
    assert_eq!(rule.rate_limit, None, "an HTTP rule has no connection rate limit");
    let http = rule.http.as_ref().unwrap();
    let options = HttpOptions {
        max_body: Some(1 << 20),
        header_timeout: Duration::from_secs(5),
        keep_alive: Duration::from_secs(30),
        max_streams: 100,
        max_header: 16 << 10,
        allow_methods: vec!["TRACE".into()],
        disclosure: ForwardedHeaders { forwarded_for: true, via: true, ..ForwardedHeaders::NONE },
        ..HttpOptions::default()
    };
    assert_eq!(*http.options, options);
    let [api, exact, versions] = &http.routes[..] else { panic!("{:?}", http.routes) };
    assert_eq!([&*api.name, &*exact.name, &*versions.name], ["api", "exact", "GET-v-0-9"]);
    assert_eq!(
        api.matches,
        RouteMatch {
            hosts: vec!["*.example.com".into()],
            paths: vec![PathMatch::Prefix("/apiA".into())],
            methods: vec!["GET".into(), "POST".into()],
            headers: vec![("x-canary".into(), vec!["1".into()])],
            conditions: Vec::new(),
        }
    );
    let route_options = HttpOptions {
        normalize_path: true,
        reuse_backends: false,
        max_body: None,
        request_timeout: Duration::from_secs(5),
        first_byte_timeout: Duration::from_secs(1),
        disclosure: ForwardedHeaders::NONE,
        resends_after_reset: false,
        retries: Some(Arc::new(RetryPlan {
            connect: false,
            refused: true,
            statuses: vec![(500, 599), (429, 429)],
            grpc: Vec::new(),
            attempts: 3,
            per_try_timeout: Duration::from_millis(500),
            budget: Ratio::percent(10.0),
            methods: RetryableMethods::Listed(vec!["GET".into(), "POST".into()]),
        })),
        ..options
    };
    assert_eq!(*api.options, route_options);
    assert_eq!(
        (api.strip_prefix.as_deref(), api.rewrite_prefix.as_deref()),
        (Some("/apiA"), Some("/"))
    );
    assert_eq!(
        api.request_headers,
        HeaderEdits {
            set: vec![("X-From".into(), "{client}".into())],
            add: vec![("Via-Too".into(), "a".into())],
            remove: vec!["x-secret".into()],
        }
    );
    assert_eq!(api.response_headers.remove, ["server"]);
    assert_eq!(Vec::from_iter(api.access.sets()[0].iter()), ["10.0.0.0/8".parse().unwrap()]);
    assert_eq!((api.caps.total.unwrap().get(), api.queue.size), (9, 7));
    assert!(rule.pool.adaptive);
    assert_eq!(rule.pool.protocol, BackendProtocol::Auto);

    let RouteAction::Forward(groups) = &api.action else { panic!("{:?}", api.action) };
    let [Group { weight: 90, pool }, Group { weight: 10, pool: canary }] = &groups[..] else {
        panic!("{groups:?}")
    };
    assert_eq!([pool, canary].map(|pool| pool.protocol), [BackendProtocol::Http2; 2]);
    assert_eq!((&*pool.rule.0, &*canary.rule.0), ("web/api", "web/api#2"));
    let ports = [pool, canary].map(|pool| pool.backends[0].address.port);
    assert_eq!((ports, pool.backends.len()), ([8081, 8082], 1));
    assert_eq!(pool.policy, Policy::Random);
    assert!(matches!(&pool.check.kind, Some(CheckKind::Http { path, .. }) if path == "/healthz"));
    assert_eq!((pool.outlier.failures, pool.connect_attempts, pool.queue.size), (3, 2, 5));
    assert_eq!((pool.panic_threshold.fraction(), pool.slow_start.as_secs()), (0.2, 5));
    assert_eq!((pool.connect_timeout.as_secs(), pool.connection_limit.unwrap().get()), (1, 7));
    assert_eq!(pool.bandwidth.upload.unwrap().get(), 1 << 20);
    assert_eq!(api.bandwidth.client.download.unwrap().get(), 1 << 10);
    let id = |name: &str| Some(tidegate_base::common::LimitId::of_rule(&name.into()));
    assert_eq!((pool.shared_caps, canary.shared_caps), (id("web/api"), id("web/api#2")));
    assert_eq!(
        (api.caps.shared, api.rate_limits[0].limit.id),
        (id("web/api"), id("web/api").unwrap())
    );

    let to = "https://{host}{path}{query}".to_owned();
    assert_eq!(exact.action, RouteAction::Redirect { to, status: 308 });
    let (body, content_type) = ("later".to_owned(), "text/html".to_owned());
    assert_eq!(versions.action, RouteAction::Respond { status: 503, body, content_type });
    assert_eq!(versions.matches.paths, [PathMatch::Regex("^/v[0-9]+/".into())]);
}

#[test]
fn rate_limits_have_unique_ids_and_first_uses_rule_id() {
    let limits = plan(
        "backends: [\"b:1\"]\nrate_limit: [{ requests_per_second: 1 }, { limit: 9, window: 1h }, { requests_per_second: 5, key: rule }]",
    )
    .rate_limits;
    let ids: std::collections::HashSet<_> = limits.iter().map(|limit| limit.limit.id).collect();
    assert_eq!((limits.len(), ids.len()), (3, 3));
    assert_eq!(limits[0].limit.id, tidegate_base::common::LimitId::of_rule(&"web".into()));
    let single = plan("backends: [\"b:1\"]\nrate_limit: { requests_per_second: 1 }").rate_limits;
    assert_eq!(single, limits[..1]);
    let disabled = plan("backends: [\"b:1\"]\nrate_limit: [{ type: none }, { enabled: false }]");
    assert_eq!(disabled.rate_limits, []);
}

#[test]
fn route_inherits_omitted_settings() {
    let rule = &load_rule(
        "balance: random\nconnect_timeout: 7s\nhttp: { request_timeout: 9s }\nbackend_tls: { insecure_skip_verify: true }
routes:
  - { match: { path_prefix: /a }, backends: [\"b:1\"] }
  - { match: { path_prefix: /b }, backends: [\"b:1\"], backend_tls: { enabled: false }, http: { max_body: 1KiB } }",
    )
    .plan
    .rules[0];
    assert!(rule.pool.backends.is_empty(), "404 for the rest");
    let routes = &rule.http.as_ref().unwrap().routes;
    let pool = |route: &RoutePlan| match &route.action {
        RouteAction::Forward(groups) => groups[0].pool.clone(),
        other => panic!("{other:?}"),
    };
    let (a, b) = (pool(&routes[0]), pool(&routes[1]));
    assert_eq!((a.policy, a.connect_timeout.as_secs()), (Policy::Random, 7));
    assert!(a.backends[0].tls.is_some() && a.tls.is_some());
    assert!(b.backends[0].tls.is_none() && b.tls.is_none());
    assert_eq!(routes[1].options.request_timeout.as_secs(), 9);
    assert_eq!(routes[1].options.max_body, Some(1024));
}

#[test]
fn concurrency_limits_support_queues_and_adaptive_mode() {
    let text = "balance: peak_ewma\nbackend_connection_limit: { limit: 200, adaptive: true }\n\
                backend_queue: { size: 9 }\nroutes: [{ name: a, backends: [\"b:1\"], \
                connection_limit: { total: 5, queue: { size: 7, timeout: 2s } } }]";
    let loaded = load_rule(text);
    assert_eq!(loaded.warnings, []);
    let route = &loaded.plan.rules[0].http.as_ref().unwrap().routes[0];
    assert_eq!((route.queue.size, route.queue.timeout.as_secs()), (7, 2));
    let pool = &route.action.groups()[0].pool;
    assert_eq!((pool.policy, pool.adaptive, pool.queue.size), (Policy::PeakEwma, true, 9));
}

#[test]
fn slow_start_defaults_on_for_load_aware_policies() {
    for (text, seconds) in [
        ("", [0, 0]),
        ("balance: least_connections\n", [10, 10]),
        ("balance: least_connections\nslow_start: 0s\n", [0, 0]),
        ("balance: power_of_two\nslow_start: 30s\n", [30, 30]),
        ("routes: [{ backends: [\"b:1\"], balance: power_of_two }]\n", [0, 10]),
        ("balance: power_of_two\nroutes: [{ backends: [\"b:1\"], balance: random }]\n", [10, 0]),
    ] {
        let routes = if text.contains("routes") { "" } else { "routes: [{ backends: [\"b:1\"] }]" };
        let rule = &load_rule(&format!("{text}{routes}")).plan.rules[0];
        let route_slow_start = rule.http.as_ref().unwrap().pools().next().unwrap().slow_start;
        let found = [rule.pool.slow_start, route_slow_start].map(|time| time.as_secs());
        assert_eq!(found, seconds, "{text}");
    }
}

#[test]
fn shorthands_equal_long_forms() {
    let assert_same = |short: &str, long: &str| assert_eq!(route(short), route(long), "{short}");
    assert_same(
        "match: { method: GET }, backends: [\"b:1\"]",
        "match: { method: [GET] }, backends: [{ address: \"b:1\" }]",
    );
    assert_same(
        "redirect: \"https://{host}\"",
        "redirect: { to: \"https://{host}\", status: 308 }",
    );
    assert_same("respond: 404", "respond: { status: 404 }");
    assert_same(
        "match: { path_prefix: /a }, rewrite_prefix: /b, backends: [\"b:1\"]",
        "match: { path_prefix: /a }, strip_prefix: /a, rewrite_prefix: /b, backends: [\"b:1\"]",
    );
    assert_eq!(route("redirect: \"https://{host}\"").name, "all");
}

#[test]
fn warns_about_unused_route_settings() {
    let warning_field = |extra: &str| load_rule(extra).warnings.remove(0).field;
    let unused = "routes: [{ respond: 404, strip_prefix: /a }]";
    assert_eq!(warning_field(unused), "rules[0].routes[0].strip_prefix");
    let catch_all = "backends: [\"b:1\"]\nroutes: [{ respond: 404 }]";
    assert_eq!(warning_field(catch_all), "rules[0].backends");
}

#[test]
fn http_rule_uses_trusted_proxies_without_proxy_protocol() {
    let text =
        http_rule("routes: [{ backends: [\"b:1\", \"b:2\"] }]") + "trusted_proxies: [10.0.0.0/8]\n";
    let loaded = parse_http(&text, Path::new("")).unwrap();
    assert_eq!(loaded.warnings, []);
    let http = loaded.plan.rules[0].http.as_ref().unwrap();
    assert_eq!(http.trusted_proxies, loaded.plan.rules.trusted_proxies);
    let text = summary(&loaded, "lb.yaml");
    assert!(
        text.starts_with("rule web: 127.0.0.1:8080 → 2 backends; HTTP with 1 route\n"),
        "{text}"
    );
}

#[test]
fn summary_describes_request_rate_limits() {
    let loaded = load_rule(
        "rate_limit: { requests_per_second: 5, key: \"header:X-Key\" }\n\
         routes: [{ name: a, backends: [\"b:1\"], rate_limit: { limit: 7, window: 1s, type: fixed_window } }]",
    );
    let text = summary(&loaded, "lb.yaml");
    let limits = "; request rate limit 5 per second (burst 5) for each x-key; \
                  request rate limit 7 per second (fixed window) for each client in route a\n";
    assert!(text.contains(limits), "{text}");
}

#[test]
fn http_rule_digest_depends_only_on_effective_settings() {
    let digest = |extra: &str| load_rule(extra).plan.digest;
    let route =
        |extra: &str| format!("backends: [\"b:1\"]\nroutes: [{{ name: a, respond: 404{extra} }}]");
    let baseline = digest("backends: [\"b:1\"]");
    for equivalent in ["http: {}", "http: { keep_alive: 75s, max_body: 100MiB }", "routes: []"] {
        assert_eq!(digest(&format!("backends: [\"b:1\"]\n{equivalent}")), baseline, "{equivalent}");
    }
    assert_ne!(digest("backends: [\"b:1\"]\nhttp: { keep_alive: 74s }"), baseline);
    let retries = |extra: &str| digest(&format!("backends: [\"b:1\"]\nretries: {{ {extra} }}"));
    assert_eq!(retries("methods: Idempotent, attempts: 2"), retries(""));
    assert!(retries("") != baseline && retries("attempts: 3") != retries(""));
    let with_route = digest(&route(""));
    assert_ne!(with_route, baseline);
    for equivalent in [
        ", balance: weighted_round_robin",
        ", connect_timeout: 2000ms",
        ", http: { max_body: 100MiB }",
        ", rate_limit: { type: none }",
        ", retries:",
    ] {
        assert_eq!(digest(&route(equivalent)), with_route, "{equivalent}");
    }
    for other in [
        ", balance: random",
        ", retries: {}",
        ", http: { max_body: 0 }",
        ", rate_limit: { requests_per_second: 1 }",
        ", strip_prefix: /a",
    ] {
        assert_ne!(digest(&route(other)), with_route, "{other}");
    }
}

#[test]
fn route_inherits_or_overrides_retries() {
    let http = plan(
        "backends: [\"b:1\"]\nretries: { attempts: 4, methods: ALL }\nroutes:\n\
         - { match: { path: /a }, backends: [\"b:1\"] }\n\
         - { match: { path: /b }, backends: [\"b:1\"], retries: {} }\n\
         - { match: { path: /c }, backends: [\"b:1\"], retries: { attempts: 1 } }",
    );
    let rule_retries =
        RetryPlan { attempts: 4, methods: RetryableMethods::All, ..RetryPlan::default() };
    assert_eq!(http.options.retries.as_deref(), Some(&rule_retries));
    let route_retries = http.routes.iter().map(|route| route.options.retries.as_deref());
    assert_eq!(
        route_retries.collect::<Vec<_>>(),
        [Some(&rule_retries), Some(&RetryPlan::default()), None]
    );
}

#[test]
fn summary_counts_a_shared_backend_once() {
    let loaded = load_rule(
        "backends: [\"b:1\"]\nroutes:\n\
         - { match: { path: /a }, backends: [\"b:1\", \"b:2\"] }\n\
         - { match: { path: /b }, backends: [\"b:2\"] }",
    );
    let text = summary(&loaded, "lb.yaml");
    assert!(text.contains("→ 2 backends;"), "{text}");
}
